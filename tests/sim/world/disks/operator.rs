//! The operator, who reads each node's status, sends single requests, and repairs a cluster as the guides say.

use std::cell::Cell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use serde_json::Value as Json;
use tokio::time::timeout;
use trellis::access::handshake::AuthMethod;
use trellis::net::Net;
use trellis::net::client::Client;
use trellis::protocol::native::{Answer, Ask};
use trellis::protocol::resp::value::Value;

use super::{Checked, Script, VOTERS, clients};
use crate::world::client::CONNECT_TIMEOUT;
use crate::world::cluster;
use crate::world::scenario::Fault;

const HEALTHY_WITHIN: Duration = Duration::from_secs(40);
/// How long the operator watches a cluster that does not serve, before each step.
pub(super) const PATIENCE: Duration = Duration::from_secs(8);
/// Longer than a recovery may take.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(20);
const COMMAND_ATTEMPTS_MAX: usize = 20;
const REPAIR_STEPS_MAX: usize = 5;
/// Part of the problem that the nodes of a second cluster list once it has met the first.
const SECOND_CLUSTER: &str = "has stopped serving";

/// Sends an API request to one node. Returns the body of the reply.
pub(super) async fn admin(to: SocketAddr, request: &str) -> Option<Json> {
    let exchange = async {
        let mut client = Client::connect(Net::Sim, to, (AuthMethod::None, "trellis"), CONNECT_TIMEOUT).await.ok()?;
        let answer = client.ask(Ask::Admin(request.as_bytes()), |answer| match answer {
            Answer::Admin { body, .. } => serde_json::from_slice(body).ok(),
            _ => None,
        });
        answer.await.ok()
    };
    timeout(ADMIN_TIMEOUT, exchange).await.ok().flatten()
}

/// Returns true if a status lists a problem that contains `text`.
pub(super) fn has_problem(status: &Json, text: &str) -> bool {
    status["problems"].as_array().into_iter().flatten().filter_map(Json::as_str).any(|line| line.contains(text))
}

/// The leader, if all nodes are ready and name the same, and it has this many voters. Ignores their lag.
fn agreed_leader(statuses: &[Json], voters: usize) -> Option<&str> {
    let leader = statuses.first()?["groups"][0]["leader"].as_str()?;
    let agrees = |status: &Json| {
        let (group, is_current) = (&status["groups"][0], |it: &Json| it["voter"] == true && it["error"].is_null());
        status["not_ready"].is_null()
            && status["under_replicated_partitions"] == 0
            && group["leader"] == leader
            && group["members"].as_array().is_some_and(|all| all.len() == voters && all.iter().all(is_current))
    };
    statuses.iter().all(agrees).then_some(leader)
}

fn summary(statuses: &[Json]) -> String {
    let line = |it: &Json| format!("\n    {} {} {} {}", it["node_id"], it["not_ready"], it["problems"], it["groups"]);
    statuses.iter().map(line).collect()
}

impl Script<'_> {
    /// Runs a client to its end.
    pub(super) fn finish<T: 'static>(&mut self, client: impl Future<Output = T> + 'static) -> Checked<T> {
        let result = Rc::new(Cell::new(None));
        let shared = result.clone();
        self.run.run_client(async move { shared.set(Some(client.await)) });
        result.take().ok_or_else(|| "the run has ended early".to_owned())
    }

    /// Repeats a command through the first node that is up, until it succeeds.
    pub(super) fn command(&mut self, command: &str) -> Checked<Value> {
        let (node, mut reply) = (self.run.load.targets.borrow()[0], None);
        for _ in 0..COMMAND_ATTEMPTS_MAX {
            let commands = [command.to_owned()];
            reply = self.finish(async move { clients::call(&mut None, node, &commands).await })?;
            match reply {
                None | Some(Value::Error(_)) => self.wait(Duration::from_millis(250))?,
                Some(reply) => return Ok(reply),
            }
        }
        Err(format!("unavailable: {command:.60} -> {reply:?}"))
    }

    /// The status of each node that is up, in order. It is null if the node does not answer.
    pub(super) fn statuses(&mut self) -> Checked<Vec<Json>> {
        self.run.statuses().ok_or_else(|| "the run has ended early".to_owned())
    }

    /// Returns the number of the leader, or else the last statuses.
    fn watch(&mut self, voters: usize, limit: Duration) -> Checked<Result<usize, Vec<Json>>> {
        let deadline = self.run.sim.elapsed() + limit;
        loop {
            let statuses = self.statuses()?;
            let leader = agreed_leader(&statuses, voters);
            if let Some(n) = leader.and_then(|id| self.run.hosts.iter().position(|host| *host.id.borrow() == id)) {
                self.run.record(&format!("node {n} leads {voters} voters"));
                return Ok(Ok(n));
            } else if self.run.sim.elapsed() > deadline {
                self.run.load.history.remark(&summary(&statuses));
                return Ok(Err(statuses));
            }
            self.wait(Duration::from_millis(400))?;
        }
    }

    /// Waits until the cluster is healthy without help. Returns the number of the leader.
    pub(super) fn await_voters(&mut self, voters: usize) -> Checked<usize> {
        self.watch(voters, HEALTHY_WITHIN)?.map_err(|statuses| format!("unhealthy:{}", summary(&statuses)))
    }

    /// Brings back a cluster whose nodes are all up. `emptied` have lost their disks. The group is recovered only
    /// through `survivor`, which is the one node with an intact disk, if there is only one.
    pub(super) fn repair(&mut self, emptied: &[usize], survivor: Option<usize>) -> Checked {
        for _ in 0..REPAIR_STEPS_MAX {
            let Err(statuses) = self.watch(VOTERS, PATIENCE)? else { return Ok(()) };
            let is_second = |n: &usize| has_problem(&statuses[*n], SECOND_CLUSTER);
            let second = Vec::from_iter(emptied.iter().copied().filter(is_second));
            if !second.is_empty() {
                self.move_directories_away(&second);
            } else if let Some(n) = survivor.filter(|n| statuses[*n]["groups"][0]["leader"].is_null()) {
                let node = cluster::address(&self.run.sim, n);
                let request = format!("POST v1/keyspaces/{}/recover", self.keyspace);
                let reply = self.finish(async move { admin(node, &request).await })?;
                self.run.record(&format!("recovery through node {n} -> {reply:?}"));
            }
        }
        self.await_voters(VOTERS).map(drop)
    }

    /// Restarts the nodes of a second cluster with empty directories, and with the other nodes as seeds.
    fn move_directories_away(&mut self, nodes: &[usize]) {
        for n in nodes {
            self.moved_away.extend(self.contents(&self.directory(*n)));
            self.apply(Fault::LoseDisk(*n, false));
        }
        for n in nodes {
            let seeds = (0..VOTERS).map(|seed| cluster::address(&self.run.sim, seed).to_string());
            self.run.hosts[*n].seeds.replace(seeds.collect());
            self.run.restart(*n, false);
        }
    }
}
