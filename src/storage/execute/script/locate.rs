//! Finds the first key that a script accesses. Until then it depends on no data, so it can run on an empty store.

use std::sync::Arc;

use crate::base::hlc::Hlc;
use crate::base::limits::VALUE_BYTES_MAX;
use crate::base::op::Op;
use crate::base::slot::{PARTITIONS, Partition};
use crate::commands::eval::next_attempt;
use crate::commands::generic;
use crate::protocol::keyspace::Keyspaces;
use crate::protocol::resp::encode::ReplyBuf;
use crate::storage::state::Execution;
use crate::storage::{Store, StoreConfig};

const TIME_MAX_MS: u64 = 250;

impl Store {
    /// Given a script that declares no key, returns one that declares the first key it accesses. `clock` returns Unix
    /// microseconds.
    pub(crate) fn locate_script(
        op: &Op,
        keyspaces: Arc<Keyspaces>,
        seed: u64,
        clock: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Option<Op> {
        let config = StoreConfig {
            shard: Partition::of(&op.key).0,
            shards: PARTITIONS,
            ..StoreConfig::unlimited(VALUE_BYTES_MAX, 0)
        };
        let mut store = Self::new(config, Hlc::new(1, 0));
        let mut reply = ReplyBuf::default();
        let now = clock() / 1_000;
        store.policy.set_keyspaces(keyspaces);
        store.execution = Execution::new(seed);
        store.scripts.clock = Some(Box::new(clock));
        store.scripts.deadline = Some(now + TIME_MAX_MS);
        store.execute_nested(op, now, &mut reply, &mut |_, _| {});
        let located = next_attempt(op, reply.slices(0..1).next()?)?;
        // The script may have selected another database.
        let key = generic::other_stored_keys(&located).next()?;
        Some(Op { key, ..located })
    }
}
