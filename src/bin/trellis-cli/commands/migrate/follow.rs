//! Follows the source until cut-over: schedules the batches and the copies of stale keys, and reports the lag.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::apply::Applier;
use super::source::COPY_KEYS_MAX;
use crate::connection::resp::REPLY_MAX;
use crate::failure::Failure;

const TICK: Duration = Duration::from_secs(1);
/// Limits the load that copying large keys puts on the source.
const COPIED_BYTES_PER_TICK: usize = 8 << 20;
/// The cut-over ends once the source has had no writes for this long. It waits for a limited number of such intervals.
const QUIET_INTERVAL: Duration = Duration::from_millis(500);
const INTERVALS_MAX: usize = 60;

impl Applier<'_> {
    /// Applies the stream until a signal arrives or the source is lost.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let mut interrupt = signal(SignalKind::interrupt())?;
        let mut terminate = signal(SignalKind::terminate())?;
        let mut stop = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };

        self.progress.stop_clock();
        let advice = "To cut over, stop writing to the source and press Ctrl-C";
        self.progress.print(&format!("copied {} keys; following. {advice}", self.progress.done));

        let mut result = self.follow(&mut stop).await;
        if result.is_ok() {
            result = tokio::select! {
                result = self.cut_over() => result,
                () = stop() => Err(Failure::Request("interrupted before the cluster had caught up".into())),
            };
        }

        self.finish();
        result
    }

    async fn follow(&mut self, stop: &mut impl AsyncFnMut()) -> Result<(), Failure> {
        let mut ticks = interval(TICK);
        let mut copied_bytes = 0_usize;
        let mut last_error = String::new();
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // The writes so far have waited for the whole copy.
        let mut end = self.spool.received.get();
        self.late_until = end;
        loop {
            let is_idle = !self.apply_batch().await?;
            if is_idle && self.spool.failure.borrow().is_some() {
                return Ok(());
            }

            // Unlike a batch, this part can be cancelled.
            let wait = async {
                let is_tick = tokio::select! {
                    biased;
                    _ = ticks.tick() => true,
                    () = tokio::task::yield_now(), if !is_idle => false,
                    () = self.spool.changed.notified() => false,
                };
                if is_tick {
                    copied_bytes = copied_bytes.saturating_sub(COPIED_BYTES_PER_TICK);
                    self.late_until = end;
                    end = self.show_lag().await.unwrap_or(end);
                }

                if (is_tick || self.stale.waiting.len() >= COPY_KEYS_MAX) && copied_bytes < COPIED_BYTES_PER_TICK {
                    copied_bytes += self.request_copies().await.unwrap_or_else(|error| {
                        let message = error.to_string();
                        if message != last_error {
                            last_error = message;
                            self.progress.print(&format!("cannot copy keys again: {last_error}"));
                        }
                        // Wait for the next tick.
                        COPIED_BYTES_PER_TICK
                    });
                }
            };

            tokio::select! {
                biased;
                () = stop() => return Ok(()),
                () = wait => {}
            }
        }
    }

    /// Returns the end of the source's stream.
    async fn show_lag(&mut self) -> Option<u64> {
        let end = self.source.offset().await.ok();
        let lag = end.map_or("unknown".into(), |end| format!("{} bytes", end.saturating_sub(self.spool.applied.get())));
        let stale = self.stale.waiting.len();
        let writes = self.writes;
        self.progress.status(format!("lag {lag}, {stale} keys to copy again, {writes} writes applied"));
        end
    }

    /// Applies everything that the source has, until it has no more writes.
    async fn cut_over(&mut self) -> Result<(), Failure> {
        for intervals in 0..INTERVALS_MAX {
            let before = self.client_writes;
            self.catch_up().await?;
            if intervals > 0 && self.client_writes == before && self.stale.waiting.is_empty() {
                return Ok(());
            } else if intervals == 2 {
                self.progress.print("waiting for the source's writes to stop; press Ctrl-C again to give up");
            }
            sleep(QUIET_INTERVAL).await;
        }
        Err(Failure::Request("the source still takes writes, and the cluster will lack the later ones".into()))
    }

    /// Applies the source's current stream, and copies the stale keys once.
    async fn catch_up(&mut self) -> Result<(), Failure> {
        let end = self.source.offset().await;
        self.apply_up_to(*end.as_ref().unwrap_or(&self.spool.received.get())).await?;
        self.check_stream()?;
        end?;

        let mut left = self.stale.waiting.len();
        while left > 0 && !self.stale.waiting.is_empty() {
            self.request_copies().await?;
            left = left.saturating_sub(self.copies.len());
            self.apply_up_to(0).await?;
        }
        Ok(())
    }

    fn check_stream(&self) -> Result<(), Failure> {
        self.spool.failure.take().map_or(Ok(()), Err)
    }

    /// Applies the stream up to at least `end`, and all requested copies.
    async fn apply_up_to(&mut self, end: u64) -> Result<(), Failure> {
        loop {
            let has_advanced = self.apply_batch().await?;
            if self.spool.applied.get() >= end && self.copies.is_empty() {
                return Ok(());
            } else if !has_advanced {
                self.check_stream()?;
                let silent = |_| Failure::Unreachable("timed out waiting for the source's remaining writes".into());
                timeout(REPLY_MAX, self.spool.changed.notified()).await.map_err(silent)?;
            }
        }
    }
}
