//! Executes one command whose keys belong to several stores, as a sequence of operations on one store each.

mod executor;
mod generic;
mod steps;

pub(super) use self::executor::{Executor, Isolated, Source};
use super::assemble::{self, Assembly, Shape};
use crate::commands::request::{Gather, MultiKeyCommand, Request};
use crate::commands::store::send;
use crate::protocol::resp::encode::ReplyBuf;

/// Appends the reply.
pub(super) async fn run(mut executor: Executor<'_>, request: Request, out: &mut ReplyBuf) {
    let result = match request {
        Request::One(op) => generic::run(&mut executor, &op, out).await,
        Request::Many(Gather::SetAllIfAbsent, sets) => steps::set_all(&mut executor, sets, out).await,
        Request::Several(command) if !matches!(*command, MultiKeyCommand::Lcs { .. }) => {
            steps::run(&mut executor, &command, out).await
        }
        request => {
            // The transaction undoes the writes if one fails, so the reply must not report a partial failure.
            let (ops, assembly) = match request {
                Request::Many(gather, ops) => {
                    let shapes = vec![(Shape::Gathered { gather, writes: false }, ops.len())];
                    (ops, Assembly { shapes })
                }
                lcs => assemble::split(vec![lcs]),
            };
            let replies = executor.send(ops).await;
            assembly.append(executor.router, replies, executor.options.deadline, out).await;
            Ok(())
        }
    };

    if let Err(error) = result {
        send(&Err(error), out);
    }
}
