//! Lets the node decide when mimalloc returns free pages to the system.
#![allow(unsafe_code)]

use std::ffi::{c_int, c_long};
use std::sync::LazyLock;

use trellis::actors::store::{enable_defrag, enable_eager_purging};

/// `mi_option_purge_delay`.
const PURGE_DELAY: c_int = 15;

// SAFETY: these are the declarations in `mimalloc.h`. Any thread may call them at any time: an option is one aligned
// word, and either of its values is valid for a thread that reads it meanwhile.
unsafe extern "C" {
    /// Returns the calling thread's free pages to the system.
    safe fn mi_collect(force: bool);
    safe fn mi_option_get(option: c_int) -> c_long;
    safe fn mi_option_set(option: c_int, value: c_long);
}

static USUAL_DELAY_MS: LazyLock<c_long> = LazyLock::new(|| mi_option_get(PURGE_DELAY));

pub(crate) fn configure() {
    enable_defrag(|| mi_collect(true));
    enable_eager_purging(set_eager);
}

fn set_eager(is_eager: bool) {
    let usual = *USUAL_DELAY_MS;
    mi_option_set(PURGE_DELAY, if is_eager { 0 } else { usual });
}

#[test]
fn the_option_is_the_purge_delay_and_is_restored() {
    for (is_eager, delay_ms) in [(true, 0), (false, 10)] {
        set_eager(is_eager);
        assert_eq!(mi_option_get(PURGE_DELAY), delay_ms);
    }
}
