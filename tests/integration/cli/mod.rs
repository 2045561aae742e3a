//! `trellis-cli`, `trellis-bench`, `trellis dev` and `trellis init`.

mod bench;
mod files;
mod from_redis;
mod habits;
mod output;
mod prompt;
mod redis_files;
