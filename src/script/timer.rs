//! Stops scripts at their time limit, and on `SCRIPT KILL`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::base::limits::SCRIPT_TIME_DEFAULT;
use crate::commands::ErrorText;

/// `SCRIPT KILL` ignores scripts that have run for less than this, because a node runs many at once.
const KILLABLE_AFTER: Duration = Duration::from_millis(20);
/// Bounds a script even if the clock stands still, as in the simulator.
const STALLED_CHECKS_MAX: u32 = 10_000_000;

pub(crate) const TIME_LIMIT: &str = "ERR the script exceeded its time limit (--script-time-limit), nothing was done";
const KILLED: &str = "ERR Script killed by user with SCRIPT KILL, nothing was done";

/// What all scripts of a node share.
#[derive(Debug)]
pub(crate) struct ScriptControl {
    time_limit: Duration,
    killable: AtomicUsize,
    kills: AtomicU64,
}

impl Default for ScriptControl {
    fn default() -> Self {
        Self::new(SCRIPT_TIME_DEFAULT)
    }
}

impl ScriptControl {
    pub(crate) fn new(time_limit: Duration) -> Self {
        Self { time_limit, killable: AtomicUsize::new(0), kills: AtomicU64::new(0) }
    }

    /// Stops the long scripts. Returns false if there is none.
    pub(crate) fn kill(&self) -> bool {
        let is_running = self.killable.load(SeqCst) > 0;
        self.kills.fetch_add(1, SeqCst);
        is_running
    }
}

/// Watches one run of a script.
#[derive(Default)]
pub(crate) struct Timer {
    ran: Duration,
    stalled_checks: u32,
    /// Once the script can be killed: its node, and the number of earlier kills.
    killable: Option<(Arc<ScriptControl>, u64)>,
}

impl Timer {
    /// Fails if a script that has run for this long must stop.
    #[inline]
    pub(crate) fn check(&mut self, control: &Arc<ScriptControl>, ran: Duration) -> Result<(), ErrorText> {
        self.stalled_checks = if std::mem::replace(&mut self.ran, ran) == ran { self.stalled_checks + 1 } else { 0 };
        if ran >= control.time_limit || self.stalled_checks >= STALLED_CHECKS_MAX {
            return Err(TIME_LIMIT.into());
        } else if ran < KILLABLE_AFTER {
            return Ok(());
        }
        let (_, kills) = self.killable.get_or_insert_with(|| {
            let kills = control.kills.load(SeqCst);
            control.killable.fetch_add(1, SeqCst);
            (control.clone(), kills)
        });
        if *kills == control.kills.load(SeqCst) { Ok(()) } else { Err(KILLED.into()) }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some((control, _)) = &self.killable {
            control.killable.fetch_sub(1, SeqCst);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_stops_only_the_long_scripts_that_are_running() {
        let control = Arc::<ScriptControl>::default();
        let (mut long, mut short) = (Timer::default(), Timer::default());
        assert!(short.check(&control, KILLABLE_AFTER / 2).is_ok() && !control.kill());
        assert!(long.check(&control, KILLABLE_AFTER).is_ok() && control.kill());
        assert_eq!(long.check(&control, KILLABLE_AFTER).unwrap_err().0, KILLED);
        assert!(short.check(&control, KILLABLE_AFTER).is_ok());
        assert_eq!(short.check(&control, SCRIPT_TIME_DEFAULT).unwrap_err().0, TIME_LIMIT);
        drop((long, short));
        assert!(!control.kill());
    }
}
