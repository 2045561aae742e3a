//! Runs a closure on an actor. This replaces a message type where the handler would only pass its fields to one
//! function, and compiles the mailbox code once per actor instead of once per request. It allocates, so it is not for
//! the path of a key request.

use std::any::Any;

use actix::dev::Request;
use actix::{Actor, Addr, Context, Handler, Message};
use futures_util::future::{MapOk, TryFutureExt};

pub(crate) type Output = Box<dyn Any + Send>;

pub(crate) struct Visit<A>(pub(crate) Box<dyn FnOnce(&mut A) -> Output + Send>);

impl<A> Message for Visit<A> {
    type Result = Output;
}

impl<A> Visit<A> {
    pub(crate) fn new<T: Send + 'static>(run: impl FnOnce(&mut A) -> T + Send + 'static) -> Self {
        Self(Box::new(|actor| Box::new(run(actor))))
    }
}

/// The result of a [`visit`]. It fails if the actor has stopped.
pub(crate) type Visited<A, T> = MapOk<Request<A, Visit<A>>, fn(Output) -> T>;

/// Queues `run` like any other message.
pub(crate) fn visit<A, T>(actor: &Addr<A>, run: impl FnOnce(&mut A) -> T + Send + 'static) -> Visited<A, T>
where
    A: Actor<Context = Context<A>> + Handler<Visit<A>>,
    T: Send + 'static,
{
    actor.send(Visit::new(run)).map_ok(downcast as fn(Output) -> T)
}

pub(crate) fn downcast<T: 'static>(output: Output) -> T {
    *output.downcast().expect("the closure has returned this type")
}
