//! Spawns and joins futures through trait objects. The generic versions compile a task or a future set for each caller,
//! which adds up to a tenth of the crate's code. They remain in use where every request would pay for the allocation.

use std::pin::Pin;

use futures_util::future::{self, LocalBoxFuture};
use tokio::task::JoinHandle;

/// Runs a task on this thread.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    tokio::task::spawn_local::<LocalBoxFuture<'static, ()>>(Box::pin(task))
}

/// Runs the futures concurrently and returns their results in order. Like [`future::join_all`], it creates them at once.
pub(crate) fn join_all<'a, F: Future + 'a>(futures: impl IntoIterator<Item = F>) -> LocalBoxFuture<'a, Vec<F::Output>> {
    let mut slots = Vec::new();
    for future in futures {
        slots.push(Box::pin(future::maybe_done(future)));
    }
    Box::pin(async move {
        let mut pending: Vec<Pin<&mut dyn Future<Output = ()>>> = Vec::with_capacity(slots.len());
        for slot in &mut slots {
            pending.push(slot.as_mut());
        }
        future::join_all(pending).await;
        let mut results = Vec::with_capacity(slots.len());
        for slot in &mut slots {
            results.push(slot.as_mut().take_output().expect("the future has finished"));
        }
        results
    })
}
