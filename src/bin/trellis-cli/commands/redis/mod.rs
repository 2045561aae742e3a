//! The modes of `redis-cli`: one command, `--scan` and `--pipe`.

pub(crate) mod bulk;
pub(crate) mod command;
