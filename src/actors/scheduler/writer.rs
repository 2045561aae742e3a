//! Combines the operations of concurrent attempts into batches, and retries them.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::records::Records;
use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::spawn;
use crate::base::op::Op;
use crate::jobs::job::LEASE_MS;
use crate::jobs::op::{SystemOp, SystemReply};

const BATCH_MAX: usize = 256;
/// How long a batch holds back the next one. Under load this fills batches, without letting an unresponsive replica
/// delay unrelated jobs.
const BATCH_WAIT: Duration = Duration::from_millis(2);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Writer(mpsc::Sender<(Op, oneshot::Sender<SystemReply>)>);

impl Writer {
    pub(super) fn start(handles: Handles) -> Self {
        let (sender, mut receiver) = mpsc::channel::<(Op, oneshot::Sender<SystemReply>)>(BATCH_MAX);
        let handles = Rc::new(handles);
        spawn(async move {
            let mut batch = Vec::new();
            while receiver.recv_many(&mut batch, BATCH_MAX).await > 0 {
                let (ops, waiters): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
                let handles = handles.clone();
                let running = spawn(async move {
                    for (result, waiter) in Records(&handles).execute_all(&ops).await.into_iter().zip(waiters) {
                        match result {
                            Ok(reply) => _ = waiter.send(reply),
                            Err(error) => tracing::debug!(%error, "cannot update a job"),
                        }
                    }
                });
                let _ = tokio::time::timeout(BATCH_WAIT, running).await;
            }
        });
        Self(sender)
    }

    /// Executes an operation that is safe to repeat. Returns `None` if it has not succeeded within one lease.
    pub(super) async fn execute(&self, key: &Bytes, op: &SystemOp) -> Option<SystemReply> {
        let op = op.on(key.clone());
        let attempts = async {
            loop {
                let (waiter, reply) = oneshot::channel();
                self.0.send((op.clone(), waiter)).await.ok()?;
                match reply.await {
                    Ok(reply) => return Some(reply),
                    Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                }
            }
        };
        tokio::time::timeout(Duration::from_millis(LEASE_MS), attempts).await.ok()?
    }
}
