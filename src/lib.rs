//! Trellis: a replicated cache and key-value store without a leader.
//!
//! The house has floors, each importing only lower ones; `tests/tidy` enforces it and `docs/ARCHITECTURE.md` explains it.

/// Returns true if the simulator has enabled this deliberate bug, a variant of `base::plant::InjectedBug`.
/// Without the `sim` feature it is the constant `false`.
macro_rules! injected_bug {
    ($bug:ident) => {{
        #[cfg(feature = "sim")]
        let enabled = $crate::base::plant::InjectedBug::$bug.is_enabled();
        #[cfg(not(feature = "sim"))]
        let enabled = false;
        enabled
    }};
}

pub mod access;
pub mod actors;
pub mod admin;
pub mod base;
pub mod client;
pub mod cluster;
pub mod config;
pub mod disk;
pub mod net;
pub mod options;
pub mod protocol;
pub mod storage;
pub mod telemetry;
