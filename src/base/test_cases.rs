//! Scales tests to the build and the machine. Without optimisation they run about ten times slower.

/// Returns how many of `all` cases or seeds to run: a tenth in unoptimised builds.
pub(crate) const fn cases(all: u32) -> u32 {
    if cfg!(unoptimized) { all.div_ceil(10) } else { all }
}

/// The time limit of a wait in a test. It only catches a hang, so it is far above what a busy machine needs.
pub(crate) const HANG_DEADLINE: std::time::Duration = std::time::Duration::from_secs(180);
