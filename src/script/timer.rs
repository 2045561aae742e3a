//! Stops scripts at their time limit, and on `SCRIPT KILL` or `FUNCTION KILL`.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use super::subscribers::Subscribers;
use crate::base::limits::SCRIPT_TIME_DEFAULT;
use crate::base::mutex::lock;
use crate::base::op::Op;
use crate::base::vec_map::VecMap;
use crate::commands::ErrorText;
use crate::commands::eval::{Call, EntryPoint};
use crate::commands::libraries::Running;
use crate::commands::session::info::Sections;

/// A run that is shorter than this is neither shown nor killed, because a node runs many at once.
const KILLABLE_AFTER: Duration = Duration::from_millis(20);
/// Bounds a script even if the clock stands still, as in the simulator.
const STALLED_CHECKS_MAX: u32 = 10_000_000;
/// The arguments of a function that are shown, and the bytes of each.
const SHOWN_ARGS_MAX: usize = 128;
const SHOWN_BYTES_MAX: usize = 1024;

pub(crate) const TIME_LIMIT: &str = "ERR the script exceeded its time limit (--script-time-limit), nothing was done";
const SCRIPT_KILLED: &str = "ERR Script killed by user with SCRIPT KILL, nothing was done";
const FUNCTION_KILLED: &str = "ERR Script killed by user with FUNCTION KILL, nothing was done";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Script,
    Function,
}

/// A run that can be killed.
#[derive(Debug, Default)]
struct LongRun {
    /// The command, if it calls a function.
    command: Option<Vec<Bytes>>,
    duration_ms: AtomicU64,
    is_killed: AtomicBool,
}

impl LongRun {
    fn of(op: &Op) -> Self {
        let Some(Call { entry_point: EntryPoint::Function(name), key_count, args, .. }) = Call::decode(op) else {
            return Self::default();
        };
        let key_count = key_count.to_string();
        let words = [b"fcall", name, key_count.as_bytes()].into_iter().chain(args.into_iter().take(SHOWN_ARGS_MAX));
        let command = words.map(|word| Bytes::copy_from_slice(&word[..word.len().min(SHOWN_BYTES_MAX)])).collect();
        Self { command: Some(command), ..Self::default() }
    }

    fn kind(&self) -> Kind {
        if self.command.is_some() { Kind::Function } else { Kind::Script }
    }
}

/// The services of a node that scripts use.
pub(crate) trait Node: std::fmt::Debug + Send + Sync {
    /// Renders those of the sections that need no answer from another thread.
    fn info(&self, sections: Sections) -> String;
    /// Shows a script's calls, one per line, to this node's monitors.
    fn show_calls(&self, lines: &[u8]);
}

/// What all scripts of a node share.
#[derive(Debug)]
pub(crate) struct ScriptControl {
    time_limit: Duration,
    /// The oldest is first.
    long_runs: Mutex<Vec<Arc<LongRun>>>,
    pub(crate) subscribers: Mutex<Subscribers>,
    /// The name and number of the commands that scripts have called, by the address of each command.
    pub(crate) calls: Mutex<VecMap<usize, (&'static str, u64)>>,
    /// Set before the node serves clients.
    pub(crate) node: OnceLock<Box<dyn Node>>,
}

impl Default for ScriptControl {
    fn default() -> Self {
        Self::new(SCRIPT_TIME_DEFAULT)
    }
}

impl ScriptControl {
    pub(crate) fn new(time_limit: Duration) -> Self {
        Self {
            time_limit,
            long_runs: Mutex::default(),
            subscribers: Mutex::default(),
            calls: Mutex::default(),
            node: OnceLock::new(),
        }
    }

    /// Stops the long runs of one kind. Returns false if there is none.
    pub(crate) fn kill(&self, kind: Kind) -> bool {
        let mut is_running = false;
        for run in lock(&self.long_runs).iter().filter(|run| run.kind() == kind) {
            run.is_killed.store(true, Relaxed);
            is_running = true;
        }
        is_running
    }

    /// The oldest long call of a function.
    pub(crate) fn running_function(&self) -> Option<Running> {
        lock(&self.long_runs).iter().find_map(|run| {
            let command = run.command.clone()?;
            Some(Running { name: command[1].clone(), command, duration_ms: run.duration_ms.load(Relaxed) })
        })
    }
}

/// Watches one run of a script.
#[derive(Default)]
pub(crate) struct Timer {
    ran: Duration,
    stalled_checks: u32,
    /// Set once the script can be killed.
    long_run: Option<(Arc<ScriptControl>, Arc<LongRun>)>,
}

impl Timer {
    /// Fails if the script of `op`, which has run for this long, must stop.
    #[inline]
    pub(crate) fn check(&mut self, control: &Arc<ScriptControl>, op: &Op, ran: Duration) -> Result<(), ErrorText> {
        self.stalled_checks = if std::mem::replace(&mut self.ran, ran) == ran { self.stalled_checks + 1 } else { 0 };
        if ran >= control.time_limit || self.stalled_checks >= STALLED_CHECKS_MAX {
            return Err(TIME_LIMIT.into());
        } else if ran < KILLABLE_AFTER {
            return Ok(());
        }
        let (_, run) = self.long_run.get_or_insert_with(|| {
            let run = Arc::new(LongRun::of(op));
            lock(&control.long_runs).push(run.clone());
            (control.clone(), run)
        });
        run.duration_ms.store(ran.as_millis() as u64, Relaxed);
        match (run.is_killed.load(Relaxed), run.kind()) {
            (false, _) => Ok(()),
            (true, Kind::Script) => Err(SCRIPT_KILLED.into()),
            (true, Kind::Function) => Err(FUNCTION_KILLED.into()),
        }
    }
}

impl Drop for Timer {
    fn drop(&mut self) {
        if let Some((control, run)) = &self.long_run {
            lock(&control.long_runs).retain(|other| !Arc::ptr_eq(other, run));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::eval::{Invocation, Script};

    fn op(function: Option<&str>) -> Op {
        let script =
            Script { sha: [0; 40], source: "-".into(), function: function.map(Into::into), declares_writes: None };
        Invocation { keys: &[b"key"], ..Invocation::new(&script, &[b"arg"]) }.to_op(&[], &mut Default::default())
    }

    #[test]
    fn kill_stops_only_the_long_scripts_that_are_running() {
        let control = Arc::<ScriptControl>::default();
        let op = op(None);
        let mut long = Timer::default();
        let mut short = Timer::default();
        assert!(short.check(&control, &op, KILLABLE_AFTER / 2).is_ok() && !control.kill(Kind::Script));
        assert!(long.check(&control, &op, KILLABLE_AFTER).is_ok() && control.kill(Kind::Script));
        assert_eq!(long.check(&control, &op, KILLABLE_AFTER).unwrap_err().0, SCRIPT_KILLED);
        assert!(short.check(&control, &op, KILLABLE_AFTER).is_ok());
        assert_eq!(short.check(&control, &op, SCRIPT_TIME_DEFAULT).unwrap_err().0, TIME_LIMIT);
        drop((long, short));
        assert!(!control.kill(Kind::Script));
    }

    #[test]
    fn a_long_function_is_shown_and_killed_apart_from_scripts() {
        let control = Arc::<ScriptControl>::default();
        let op = op(Some("f"));
        let mut timer = Timer::default();
        assert!(timer.check(&control, &op, KILLABLE_AFTER).is_ok() && !control.kill(Kind::Script));
        let running = control.running_function().unwrap();
        assert_eq!(running.command, ["fcall", "f", "1", "key", "arg"]);
        assert!(running.duration_ms == 20 && control.kill(Kind::Function));
        assert_eq!(timer.check(&control, &op, KILLABLE_AFTER).unwrap_err().0, FUNCTION_KILLED);
    }
}
