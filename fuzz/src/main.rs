//! Runs the fuzz target that `FUZZ_TARGET` names under libFuzzer. `fuzz/run` builds and starts this program.
//!
//! With `FUZZ_SEEDS`, it instead writes the seeds of each target to a subdirectory of that directory.

#![no_main]

mod redis_conf;
// The parser belongs to `trellis-cli`, which is not a library.
#[allow(dead_code)]
#[path = "../../src/bin/trellis-cli/formats/redis_files.rs"]
mod redis_files;
mod seeds;

use std::path::Path;
use std::sync::LazyLock;
use std::{env, process};

use trellis::fuzzing::{TARGETS, Target};

/// The part of the error type of `trellis-cli` that `redis_files` uses.
mod failure {
    #[derive(Debug)]
    #[allow(dead_code)]
    pub(crate) enum Failure {
        Usage(String),
    }
}

fn targets() -> impl Iterator<Item = Target> {
    TARGETS.iter().copied().chain([("redis_conf", redis_conf::fuzz as _)])
}

static SELECTED: LazyLock<fn(&[u8])> = LazyLock::new(|| {
    let name = env::var("FUZZ_TARGET").unwrap_or_default();
    targets().find(|(known, _)| *known == name).expect("FUZZ_TARGET names a target").1
});

libfuzzer_sys::fuzz_target!(
    init: {
        if let Some(directory) = env::var_os("FUZZ_SEEDS") {
            targets().for_each(|(name, _)| seeds::write(name, &Path::new(&directory).join(name)));
            process::exit(0);
        }
    },
    |input: &[u8]| SELECTED(input)
);
