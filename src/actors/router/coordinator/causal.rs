//! Fetches the writes that a client's causal context covers and that the coordinator lacks.

use std::rc::Rc;
use std::time::Duration;

use super::quorum_read::{ReadMode, Reader, queries};
use crate::actors::router::context::RouterContext;
use crate::actors::store::shards::read_store;
use crate::base::level::Level;
use crate::base::op::Op;
use crate::commands::causal;
use crate::protocol::causal::set::Context;
use crate::storage::Store;

const FETCH_TIMEOUT: Duration = Duration::from_secs(1);
/// The round trips to another member that [`FETCH_TIMEOUT`] has to cover.
const FETCH_ROUND_TRIPS: u64 = 2;

/// Failures are ignored, because the store refuses an operation whose key is still behind.
pub(super) async fn catch_up(router: &Rc<RouterContext>, shard: usize, ops: &[Op]) {
    let key_and_context = |op: &Op| {
        let request = causal::request(op)?;
        let context = Context::parse(request.context()?, &op.key)?;
        Some((op.key.clone(), context))
    };
    let mut keys: Vec<_> = ops.iter().filter_map(key_and_context).collect();

    for level in [Level::Quorum, Level::All] {
        if keys.is_empty() {
            return;
        }

        // Keep the keys whose context covers a write that this store lacks.
        let behind = |core: &Store, _| keys.into_iter().filter(|(key, context)| core.is_behind(key, context)).collect();
        keys = read_store(&router.local.stores[shard], behind).await.unwrap_or_default();

        let view = router.view.load_full();
        let queries = queries(keys.iter().map(|(key, _)| key.clone()), ReadMode::ReadOnly);
        let read = Reader::new(router, &view, shard, level).run(queries);
        let _ = tokio::time::timeout(router.clock.allow(FETCH_TIMEOUT, FETCH_ROUND_TRIPS), read).await;
    }
}
