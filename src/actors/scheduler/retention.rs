//! Applies each route's current retention to the jobs that finished under an earlier one.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::records::Records;
use crate::actors::connection::handles::Handles;
use crate::actors::store::shards::Gone;
use crate::jobs::op::SystemOp;
use crate::jobs::route::{self, Route};
use crate::protocol::record::decode;
use crate::storage::jobs::finished::Policies;

/// The pause between rounds grows with the number of routes, because each is read at `quorum`.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_PER_ROUTE: Duration = Duration::from_millis(10);

/// Runs until the stores stop.
pub(super) async fn run(handles: Handles) -> Result<(), Gone> {
    loop {
        let routes = handles.local.finished_routes().await?;
        let pause = PAUSE_MIN + PAUSE_PER_ROUTE * routes.len() as u32;
        let policies = Arc::new(read_policies(&handles, routes).await);
        while !policies.is_empty() && handles.local.apply_retention(policies.clone()).await? {}
        sleep(pause).await;
    }
}

/// Omits the routes that are deleted or cannot be read. Their jobs keep the retention that they had.
async fn read_policies(handles: &Handles, routes: BTreeSet<String>) -> Policies {
    let reads: Vec<_> = routes.iter().map(|id| SystemOp::Get.on(route::key(id))).collect();
    let replies = Records(handles).execute_all(&reads).await;
    let policy = |record: &[u8]| decode::<Route>(record).map(|route| route.policy);
    routes.into_iter().zip(replies).filter_map(|(id, reply)| Some((id, policy(&reply.ok()?.record?)?))).collect()
}
