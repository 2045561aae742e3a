//! Drives transactions whose keys belong to several stores: `MULTI`, scripts and multi-key commands. See ADR 0011.
//!
//! The driver locks the keys' slots on their replicas and checks the watched keys. Commands that do not depend on each
//! other then go to their coordinators as they are. Any others run on copies of the values first (`draft`), so that
//! nothing is written before the whole transaction has succeeded.
//!
//! The *driver* is the router that received the requests. A *unit* is what a client expects to be atomic: a `MULTI`, or
//! one command of a pipeline. Several [`Units`] may share one transaction.

mod abort;
mod attempts;
mod command;
mod commit;
mod draft;
mod groups;
mod listing;
mod locks;
mod optimistic;
mod requests;
mod script;
mod values;

use std::rc::Rc;

use self::abort::Abort;
use self::attempts::Driver;
use self::locks::Locks;
use super::context::RouterContext;
use super::ops::RequestOptions;
use crate::base::error::Kind;
use crate::base::id::RequestId;
use crate::base::lock::{LockMode, SlotSet};
use crate::commands::ErrorText;
use crate::commands::plan::Units;
use crate::protocol::resp::encode::ReplyBuf;

/// The transactions of one router.
pub(super) struct Transactions {
    driver: Driver,
    groups: groups::Groups,
}

impl Transactions {
    pub(super) fn new(router: Rc<RouterContext>) -> Self {
        Self { driver: Driver { router, workspaces: Default::default() }, groups: Default::default() }
    }

    /// Executes the units in order and in isolation, and returns one reply per request. The future must be polled to
    /// completion, because it may commit for other clients too.
    pub(super) async fn run(&self, units: Units, options: RequestOptions) -> ReplyBuf {
        if let Some(replies) = optimistic::read(&self.driver.router, &units, options).await {
            return replies;
        }
        Box::pin(self.groups.run(&self.driver, units, options)).await
    }

    /// Runs `read` under a read lock. It gets the lock owner's ID, with which its operations pass the lock.
    pub(super) async fn isolate_reads<T>(
        &self,
        slots: SlotSet,
        options: RequestOptions,
        read: impl AsyncFnOnce(Option<RequestId>) -> T,
    ) -> Result<T, ErrorText> {
        let locks = Locks::new(&self.driver.router, LockMode::Read, options);
        let attempt = async {
            locks.acquire(&slots, Vec::new()).await?;
            let replies = read(locks.options.holder).await;
            locks.confirm().await?;
            Ok(replies)
        };

        locks.renewed_during(attempt).await.map_err(|abort| match abort {
            Abort::Failed(error) => error,
            _ => Kind::NoQuorum.not_applied("a replica failed during the read").to_string().into(),
        })
    }
}
