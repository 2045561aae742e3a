//! Compatibility with the files, nodes and Rust paths of earlier releases.

mod files_0_5_0;
mod released_paths;
pub(crate) mod upgrade;
