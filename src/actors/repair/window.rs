//! Keeps enough bulk requests in flight to fill the link to a distant peer.

use std::cell::Cell;
use std::time::Duration;

use tokio::sync::Semaphore;

use crate::actors::runtime::clock::Clock;

/// One page of large values may take seconds. The size doubles with each round trip until answers queue.
const SIZE_FIRST: usize = 2;
/// With slices of 256 KiB, this fills a link of 400 Mbit/s and 300 ms.
const SIZE_MAX: usize = 64;

/// Each answer moves the window by this fraction of a request, except at first.
const STEPS: usize = 4;

/// Grows while answers are prompt and shrinks when they queue, like TCP Vegas, so that clients are not delayed.
pub(super) struct Window {
    permits: Semaphore,
    /// The size, times [`STEPS`].
    steps: Cell<usize>,
    has_queued: Cell<bool>,
    rtt: Duration,
}

impl Window {
    pub(super) fn new(rtt: Duration) -> Self {
        Self {
            permits: Semaphore::new(SIZE_FIRST),
            steps: Cell::new(SIZE_FIRST * STEPS),
            has_queued: false.into(),
            rtt,
        }
    }

    fn size(&self) -> usize {
        self.steps.get() / STEPS
    }

    pub(super) async fn run<T>(&self, clock: Clock, request: impl Future<Output = T>) -> T {
        let permit = self.permits.acquire().await.expect("the semaphore is never closed");
        let begun = clock.uptime();
        let result = request.await;
        let is_late = clock.uptime().saturating_sub(begun) > 2 * self.rtt;
        let before = self.size();
        self.has_queued.update(|has_queued| has_queued || is_late);
        let growth = if self.has_queued.get() { 1 } else { STEPS };
        self.steps.update(|steps| if is_late { steps - 1 } else { steps + growth }.clamp(STEPS, SIZE_MAX * STEPS));
        if self.size() < before {
            permit.forget();
        } else {
            self.permits.add_permits(self.size() - before);
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_size_follows_the_delay_within_its_bounds() {
        let window = Window::new(Duration::from_millis(100));
        let clock = Clock::starting_at(0);
        for (delay_ms, size) in [(110, SIZE_MAX), (300, 1), (110, SIZE_MAX)] {
            for _ in 0..STEPS * SIZE_MAX {
                window.run(clock, async { tokio::time::sleep(Duration::from_millis(delay_ms)).await }).await;
            }
            assert_eq!([window.size(), window.permits.available_permits()], [size; 2]);
        }
    }
}
