//! Follows the source until cut-over: schedules the batches and the copies of stale keys, and reports the lag.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::super::resp::REPLY_MAX;
use super::Failure;
use super::apply::Applier;

const TICK: Duration = Duration::from_secs(1);
/// Keys that are copied again in one round.
const ROUND_KEYS: usize = 500;
/// Limits the load that copying large keys puts on the source.
const COPIED_BYTES_PER_TICK: usize = 8 << 20;
/// Passes over the stale keys at cut-over. One is enough once the source receives no writes.
const FINAL_PASSES_MAX: usize = 5;

/// Applies the stream until a signal arrives or the source is lost.
pub(super) async fn run(mut applier: Applier<'_>) -> Result<(), Failure> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let mut stop = async || tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} };
    applier.progress.stop_clock();
    let keys = applier.progress.done;
    applier
        .progress
        .print(&format!("copied {keys} keys; following. To cut over, stop writing to the source and press Ctrl-C"));
    let (mut ticks, mut copied_bytes) = (interval(TICK), 0);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_idle = !applier.apply_batch().await?;
        if is_idle && applier.spool.failure.borrow().is_some() {
            break;
        }
        let mut is_due = applier.stale.waiting.len() >= ROUND_KEYS;
        tokio::select! {
            biased;
            () = stop() => break,
            _ = ticks.tick() => {
                (is_due, copied_bytes) = (true, usize::saturating_sub(copied_bytes, COPIED_BYTES_PER_TICK));
                show_lag(&mut applier).await;
            }
            () = tokio::task::yield_now(), if !is_idle => {}
            () = applier.spool.changed.notified() => {}
        }
        if is_due && copied_bytes < COPIED_BYTES_PER_TICK {
            // After a failure, try again at the next tick. The cut-over reports it if it lasts.
            copied_bytes += applier.request_copies(ROUND_KEYS).await.unwrap_or(COPIED_BYTES_PER_TICK);
        }
    }
    let result = tokio::select! {
        result = cut_over(&mut applier) => result,
        () = stop() => Err(Failure::Request("interrupted before the cluster had caught up".into())),
    };
    applier.finish();
    result
}

async fn show_lag(applier: &mut Applier<'_>) {
    let (applied, stale) = (applier.writes, applier.stale.waiting.len());
    let lag = match applier.source.offset().await {
        Ok(end) => format!("lag {} bytes", end.saturating_sub(applier.spool.applied.get())),
        Err(_) => "lag unknown".to_owned(),
    };
    applier.progress.status(format!("{lag}, {stale} keys to copy again, {applied} writes applied"));
}

/// Applies everything that the source has at this moment.
async fn cut_over(applier: &mut Applier<'_>) -> Result<(), Failure> {
    let end = applier.source.offset().await;
    apply_up_to(applier, *end.as_ref().unwrap_or(&applier.spool.received.get())).await?;
    applier.spool.failure.take().map_or(end, Err)?;
    for _ in 0..FINAL_PASSES_MAX {
        for _ in 0..applier.stale.waiting.len().div_ceil(ROUND_KEYS) {
            applier.request_copies(ROUND_KEYS).await?;
            apply_up_to(applier, 0).await?;
        }
    }
    Ok(())
}

/// Applies the stream up to at least `end`, and all requested copies.
async fn apply_up_to(applier: &mut Applier<'_>, end: u64) -> Result<(), Failure> {
    while applier.spool.applied.get() < end || applier.has_copies() {
        if !applier.apply_batch().await? {
            applier.spool.failure.take().map_or(Ok(()), Err)?;
            let silent = |_| Failure::Unreachable("the source does not send its remaining writes".into());
            timeout(REPLY_MAX, applier.spool.changed.notified()).await.map_err(silent)?;
        }
    }
    Ok(())
}
