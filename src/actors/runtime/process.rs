//! Process-wide statistics: dropped log lines, and memory and CPU time from `/proc` (zero if unavailable).

use std::fs;
use std::sync::atomic::AtomicU64;

/// Log lines dropped because the output was blocked or failed.
pub static LOG_LINES_DROPPED: AtomicU64 = AtomicU64::new(0);

/// Memory usage and CPU time.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    /// Current resident size.
    pub resident_bytes: u64,
    /// Peak resident size.
    pub resident_bytes_max: u64,
    /// The machine's memory.
    pub system_bytes: u64,
    /// System CPU time in seconds.
    pub cpu_system_s: f64,
    /// User CPU time in seconds.
    pub cpu_user_s: f64,
}

/// Linux reports CPU time in hundredths of a second.
const TICKS_PER_S: f64 = 100.0;

/// Reads the current usage.
pub fn usage() -> Usage {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let machine = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field, the program's name, may contain anything; the fields after it do not.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let ticks = |n: usize| after_name.split_whitespace().nth(n).and_then(|f| f.parse::<f64>().ok()).unwrap_or(0.0);
    Usage {
        resident_bytes: kilobytes(&status, "VmRSS:"),
        resident_bytes_max: kilobytes(&status, "VmHWM:"),
        system_bytes: kilobytes(&machine, "MemTotal:"),
        cpu_user_s: ticks(11) / TICKS_PER_S,
        cpu_system_s: ticks(12) / TICKS_PER_S,
    }
}

/// The resident size alone, which is cheaper to read than [`usage`].
pub(crate) fn resident_bytes() -> usize {
    kilobytes(&fs::read_to_string("/proc/self/status").unwrap_or_default(), "VmRSS:") as usize
}

fn kilobytes(table: &str, name: &str) -> u64 {
    let line = table.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|rest| rest.split_whitespace().next()).and_then(|n| n.parse::<u64>().ok()).unwrap_or(0) * 1024
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_running_process_has_memory() {
        if std::path::Path::new("/proc/self/status").exists() {
            assert!(super::usage().resident_bytes > 0);
        }
    }
}
