//! Reads request bodies, with limits on their size, their total memory and their transfer time.

use std::rc::Rc;
use std::time::Duration;

use actix_web::error::PayloadError;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::error::ApiError;
use crate::actors::runtime::admission::{Budget, Share};
use crate::base::limits::{CLIENT_BYTES_PER_SEC_MIN, CLIENT_REQUEST_TIMEOUT, CONNECTIONS_BYTES_MAX};

/// The memory budget shared by all request bodies.
pub(super) struct BodyBudget(Rc<Budget>);

impl Default for BodyBudget {
    fn default() -> Self {
        Self(Rc::new(Budget::new(CONNECTIONS_BYTES_MAX)))
    }
}

impl BodyBudget {
    /// Fails with `Busy` while the budget is overdrawn.
    pub(super) fn check(&self) -> Result<(), ApiError> {
        if self.0.is_overdrawn() { Err(ApiError::Busy) } else { Ok(()) }
    }

    /// Reads a body of at most `bytes_max` bytes and returns it with its share of the budget. Fails if the body arrives
    /// below the minimum transfer rate.
    pub(super) async fn read(
        &self,
        mut body: impl Stream<Item = Result<Bytes, PayloadError>> + Unpin,
        announced: Option<u64>,
        bytes_max: usize,
        since: Instant,
    ) -> Result<(Vec<u8>, Share), ApiError> {
        self.check()?;
        if announced.is_some_and(|bytes| bytes > bytes_max as u64) {
            return Err(ApiError::LargeValue(bytes_max));
        }

        let mut value = Vec::new();
        let share = Share::of(self.0.clone());
        loop {
            let allowed = Duration::from_secs((value.len() / CLIENT_BYTES_PER_SEC_MIN) as u64);
            let next = timeout_at(since + CLIENT_REQUEST_TIMEOUT + allowed, body.next()).await;
            let Some(chunk) = next.map_err(|_| ApiError::Slow)? else { return Ok((value, share)) };
            let chunk = chunk.map_err(|error| ApiError::Malformed(format!("incomplete request body: {error}")))?;

            if value.len() + chunk.len() > bytes_max {
                return Err(ApiError::LargeValue(bytes_max));
            }
            if share.is_counted() && self.0.is_used_up() {
                return Err(ApiError::Busy);
            }

            value.extend_from_slice(&chunk);
            share.hold(value.capacity());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::stream;

    type Chunk = Result<Bytes, PayloadError>;

    fn chunks(sizes: &[usize]) -> Vec<Chunk> {
        sizes.iter().map(|size| Ok(Bytes::from(vec![1; *size]))).collect()
    }

    async fn read(
        budget: &BodyBudget,
        chunks: Vec<Chunk>,
        announced: Option<u64>,
        max: usize,
    ) -> Result<usize, ApiError> {
        let read = budget.read(stream::iter(chunks), announced, max, Instant::now()).await;
        read.map(|(value, _)| value.len())
    }

    #[tokio::test]
    async fn a_body_is_read_whole_up_to_the_limit() {
        let budget = BodyBudget::default();
        assert!(matches!(read(&budget, chunks(&[3, 0, 4]), Some(7), 7).await, Ok(7)));
        assert!(matches!(read(&budget, Vec::new(), None, 7).await, Ok(0)));
        assert!(matches!(read(&budget, chunks(&[3, 5]), None, 7).await, Err(ApiError::LargeValue(7))));
        assert!(matches!(read(&budget, chunks(&[]), Some(8), 7).await, Err(ApiError::LargeValue(7))));
        let broken = vec![Ok(Bytes::from_static(b"x")), Err(PayloadError::Incomplete(None))];
        assert!(matches!(read(&budget, broken, None, 7).await, Err(ApiError::Malformed(_))));
    }

    #[tokio::test]
    async fn bodies_share_and_release_one_budget() {
        let budget = BodyBudget(Rc::new(Budget::new(1_000)));
        let other = Share::of(budget.0.clone());
        other.hold(Share::FREE_BYTES + 1_000);
        assert!(matches!(read(&budget, chunks(&[10]), None, 1 << 20).await, Ok(10)), "small bodies are exempt");
        let much = [Share::FREE_BYTES + 1, 1];
        assert!(matches!(read(&budget, chunks(&much), None, 1 << 20).await, Err(ApiError::Busy)));
        other.hold(Share::FREE_BYTES + 2_000);
        assert!(matches!(read(&budget, chunks(&[10]), None, 1 << 20).await, Err(ApiError::Busy)));
        drop(other);
        assert!(read(&budget, chunks(&much), None, 1 << 20).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_body_times_out() {
        let began = Instant::now();
        let silent = stream::iter(chunks(&[1])).chain(stream::pending());
        let read = BodyBudget::default().read(silent, None, 10, began).await;
        assert!(
            matches!(read, Err(ApiError::Slow)) && began.elapsed() < CLIENT_REQUEST_TIMEOUT + Duration::from_secs(1)
        );
        let began = Instant::now();
        let steady = stream::iter(chunks(&[CLIENT_BYTES_PER_SEC_MIN * 2]));
        let late = stream::once(async {
            tokio::time::sleep(CLIENT_REQUEST_TIMEOUT + Duration::from_secs(1)).await;
            Ok(Bytes::from_static(b"x"))
        });
        let read = BodyBudget::default().read(steady.chain(Box::pin(late)), None, 1 << 20, began).await;
        assert_eq!(read.map(|(value, _)| value.len()).ok(), Some(CLIENT_BYTES_PER_SEC_MIN * 2 + 1));
    }
}
