//! Spawns and joins futures through trait objects. The generic versions compile a task or a future set for each caller,
//! which adds up to a tenth of the crate's code. They remain in use where every request would pay for the allocation.

use std::any::Any;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::{self, LocalBoxFuture};
use tokio::sync::oneshot;
use tokio::task::{JoinError, JoinHandle};

/// Runs a task on this thread.
pub(crate) fn spawn(task: impl Future<Output = ()> + 'static) -> JoinHandle<()> {
    tokio::task::spawn_local::<LocalBoxFuture<'static, ()>>(Box::pin(task))
}

/// Like [`spawn`], for a task with a result. The task continues if the receiver is dropped.
pub(crate) fn spawn_with_result<T: 'static>(task: impl Future<Output = T> + 'static) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let task = Box::pin(task);
    spawn(async move { drop(sender.send(task.await)) });
    receiver
}

/// Starts `work` on a thread that may block.
pub(crate) fn spawn_blocking<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = Result<T, JoinError>> + use<T, F> {
    let work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send> = Box::new(move || Box::new(work()));
    let task = tokio::task::spawn_blocking(work);
    async { Ok(*task.await?.downcast().expect("the task returns the result of `work`")) }
}

/// Like [`spawn_blocking`], on a thread that ends afterwards.
pub(crate) fn spawn_thread<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
    work: F,
) -> impl Future<Output = io::Result<T>> + use<T, F> {
    let (sender, receiver) = oneshot::channel::<Box<dyn Any + Send>>();
    let work: Box<dyn FnOnce() + Send> = Box::new(move || drop(sender.send(Box::new(work()))));
    let started = std::thread::Builder::new().name("slow call".into()).spawn(work);
    async move {
        started?;
        Ok(*receiver.await.map_err(io::Error::other)?.downcast().expect("the thread sends the result of `work`"))
    }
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

/// Like [`future::try_join_all`], for few futures, such as one per store or member: each wake-up polls all unfinished
/// ones.
pub(crate) fn try_join_all<T, E, F: Future<Output = Result<T, E>>>(
    futures: impl IntoIterator<Item = F>,
) -> TryJoinAll<F, T> {
    let mut running = Vec::new();
    let mut results = Vec::new();
    for future in futures {
        running.push(Some(Box::pin(future)));
        results.push(None);
    }
    TryJoinAll { running, results }
}

/// The future of [`try_join_all`].
pub(crate) struct TryJoinAll<F, T> {
    running: Vec<Option<Pin<Box<F>>>>,
    results: Vec<Option<T>>,
}

// The futures are boxed, and the results are never pinned.
impl<F, T> Unpin for TryJoinAll<F, T> {}

impl<T, E, F: Future<Output = Result<T, E>>> Future for TryJoinAll<F, T> {
    type Output = Result<Vec<T>, E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let Self { running, results } = self.get_mut();
        let mut is_done = true;
        for index in 0..running.len() {
            let Some(future) = &mut running[index] else { continue };
            match future.as_mut().poll(context) {
                Poll::Ready(result) => {
                    results[index] = Some(result?);
                    running[index] = None;
                }
                Poll::Pending => is_done = false,
            }
        }
        if !is_done {
            return Poll::Pending;
        }
        let mut all = Vec::with_capacity(results.len());
        for result in results {
            all.push(result.take().expect("the future has finished"));
        }
        Poll::Ready(Ok(all))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn try_join_all_keeps_the_order_and_stops_at_the_first_error() {
        let (senders, receivers): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
        let mut joined = try_join_all(receivers);
        for (number, sender) in senders.into_iter().enumerate().rev() {
            assert_eq!((&mut joined).now_or_never(), None);
            sender.send(number).unwrap();
        }
        assert_eq!(joined.now_or_never(), Some(Ok(vec![0, 1, 2])));

        let (_open, waiting) = oneshot::channel::<()>();
        let (_, failed) = oneshot::channel();
        assert!(matches!(try_join_all([waiting, failed]).now_or_never(), Some(Err(_))));
    }
}
