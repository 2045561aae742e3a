//! Runs the operations of a spanning command, in a transaction if there is one.

use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use crate::actors::router::context::RouterContext;
use crate::actors::router::direct;
use crate::actors::router::ops::RequestOptions;
use crate::base::hlc::Version;
use crate::base::op::{Op, OpKind};
use crate::base::reply::{ReplyKind, Wire};
use crate::commands::ErrorText;
use crate::protocol::resp::encode::ReplyBuf;

/// A transaction, in which operations take effect only at its commit.
pub(crate) trait Isolated {
    /// Returns one reply for each operation.
    fn send(&mut self, ops: Vec<Op>, wire: Wire) -> LocalBoxFuture<'_, ReplyBuf>;

    /// Describes a key that is about to be copied, unless it is absent.
    fn describe<'a>(&'a mut self, key: &'a Bytes) -> LocalBoxFuture<'a, Option<Source>>;
}

/// A value that a transaction is about to copy.
pub(crate) struct Source {
    pub(crate) bytes: usize,
    /// Its version, if the transaction may use `commands::local_copy` for it.
    pub(crate) version: Option<Version>,
}

pub(crate) struct Executor<'a> {
    pub(crate) router: &'a Rc<RouterContext>,
    pub(crate) options: RequestOptions,
    /// The transaction's trial run, which logs writes for its commit. Without one, each operation takes effect at once.
    pub(crate) draft: Option<&'a mut dyn Isolated>,
}

impl Executor<'_> {
    /// Returns one reply for each operation.
    pub(super) async fn send(&mut self, ops: Vec<Op>) -> ReplyBuf {
        match &mut self.draft {
            Some(draft) => draft.send(ops, self.options.wire).await,
            None => direct::send_all(self.router, ops, self.options).await,
        }
    }

    /// Like [`Self::send`], but fails if any operation does.
    pub(super) async fn try_send(&mut self, ops: Vec<Op>) -> Result<ReplyBuf, ErrorText> {
        let replies = self.send(ops).await;
        ErrorText::check(&replies)?;
        Ok(replies)
    }

    /// Returns true if the keys of all `ops` exist, or if none does, as `must_exist` requires.
    pub(super) async fn check_keys(&mut self, ops: &[Op], must_exist: bool) -> Result<bool, ErrorText> {
        let checks = ops.iter().map(|op| Op::new(op.key.clone(), OpKind::Absent { skip: 0 }));
        let absent = self.try_send(checks.collect()).await?;
        // Each check replies 1 for an absent key, and 0 for one that exists.
        let violation = ReplyKind::Int(must_exist.into());
        Ok((0..ops.len()).all(|index| absent.kind(index) != Some(violation)))
    }
}
