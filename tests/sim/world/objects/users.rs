//! Clients that create and delete users through different nodes, which changes the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::{sleep, timeout};
use trellis::base::level::Level;
use trellis::protocol::resp::value::Value;

use super::Client;
use crate::world::client::{Connection, REQUEST_TIMEOUT};

const PAUSE_MS_MAX: u64 = 1_000;
/// Members that missed a change have this long to catch up on a healthy cluster.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// Whether each user must exist. A user is left out while the outcome of its last change is unknown.
pub(super) type History = BTreeMap<String, bool>;

pub(super) async fn work(mut client: Client) {
    let mut created = Vec::new();
    while client.pause(PAUSE_MS_MAX).await {
        let to_delete = if client.rng.chance(30) { created.pop() } else { None };
        let creates = to_delete.is_none();
        let name = to_delete.unwrap_or_else(|| format!("u{}", client.load.history.next_id()));
        client.load.objects.users.borrow_mut().remove(&name);
        client.choose_node();
        let reply = execute(&client, &["ACL", if creates { "SETUSER" } else { "DELUSER" }, &name]).await;
        if matches!(reply, Some(Value::Simple(_) | Value::Int(1))) {
            client.load.objects.users.borrow_mut().insert(name.clone(), creates);
            created.extend(creates.then_some(name));
        }
    }
}

pub(super) async fn read_all(mut client: Client) {
    sleep(CATCH_UP_MAX).await;
    let (history, nodes) = (client.load.objects.users.take(), client.load.targets.borrow().clone());
    if history.is_empty() {
        client.fail("coverage: no user was created".to_owned());
    }
    let mut lists = BTreeSet::new();
    for node in nodes {
        client.node = Some(node);
        let Some(Value::Array(names)) = execute(&client, &["ACL", "USERS"]).await else {
            client.fail(format!("{node}: cannot list users on a healthy cluster"));
            continue;
        };
        for (name, must_exist) in &history {
            if names.contains(&Value::Bulk(name.clone().into())) != *must_exist {
                client.fail(format!("{node}: user {name} {}", if *must_exist { "is lost" } else { "has come back" }));
            }
        }
        lists.insert(format!("{names:?}"));
    }
    if lists.len() > 1 {
        client.fail(format!("the nodes have different users: {lists:?}"));
    }
}

async fn execute(client: &Client, command: &[&str]) -> Option<Value> {
    let to = client.node?;
    let send = async { Connection::open(to, Level::Quorum).await?.call(command).await };
    let reply = timeout(REQUEST_TIMEOUT, send).await.ok().and_then(Result::ok);
    client.record(&format!("{} -> {reply:?}", command.join(" ")), matches!(reply, Some(Value::Simple(_))));
    reply
}
