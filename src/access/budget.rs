//! Rate limit for log lines that unauthenticated clients can trigger. Suppressed lines are counted.

/// Maximum burst.
const LINES_MAX: u64 = 100;
/// Refill interval for one line.
const LINE_EVERY_MS: u64 = 100;

/// A token bucket for log lines.
#[derive(Debug, Default)]
pub struct Budget {
    /// When the bucket will be full again.
    full_ms: u64,
    suppressed: u64,
}

impl Budget {
    /// If a line may be logged now, returns the number suppressed since the previous one.
    pub fn take(&mut self, now_ms: u64) -> Option<u64> {
        let full_ms = self.full_ms.max(now_ms) + LINE_EVERY_MS;
        if full_ms - now_ms > LINES_MAX * LINE_EVERY_MS {
            self.suppressed += 1;
            return None;
        }
        self.full_ms = full_ms;
        Some(std::mem::take(&mut self.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_rate_and_counts_suppressed_lines() {
        let mut budget = Budget::default();
        let mut written = 0u64;
        let mut suppressed = 0;
        for ms in 0..60_000 {
            if let Some(before) = budget.take(ms) {
                written += 1;
                suppressed += before;
            }
        }
        assert!(written.abs_diff(60_000 / LINE_EVERY_MS + LINES_MAX) <= 1, "{written}");
        assert_eq!(written + suppressed + budget.suppressed, 60_000);
        assert_eq!(budget.take(1_000_000), Some(60_000 - written - suppressed));
    }
}
