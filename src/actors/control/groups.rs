//! Describes Raft groups for the admin pages.

use serde_json::{Value, json};

use crate::actors::connection::handles::Handles;
use crate::actors::runtime::task::join_all;
use crate::actors::strong::{Groups, LocalGroup, LocalReport};
use crate::base::id::NodeId;
use crate::cluster::raft::survey::Survey;
use crate::protocol::keyspace::{GroupId, Keyspace};

impl Handles {
    pub(crate) async fn local_groups(&self) -> Vec<LocalGroup> {
        let Some(groups) = self.groups() else { return Vec::new() };
        groups.local_groups().await
    }

    pub(crate) async fn local_report(&self) -> LocalReport {
        let Some(groups) = self.groups() else { return LocalReport::default() };
        groups.local_report().await
    }
}

impl Groups {
    /// The `groups` field of a keyspace.
    pub(crate) async fn describe(&self, rule: &Keyspace) -> Value {
        join_all(rule.groups().map(async |id| describe(id, &self.survey(id).await))).await.into()
    }
}

pub(super) fn describe(id: GroupId, survey: &Survey) -> Value {
    let status = survey.status();
    let members = status.iter().flat_map(|status| &status.members).map(|member| {
        let error = survey.errors.get(&member.node).map(ToString::to_string);
        json!({ "node": member.node.as_str(), "voter": member.is_voter, "lag": member.lag, "error": error })
    });
    json!({
        "shard": id.shard,
        "leader": survey.leader().and_then(|status| status.leader.as_ref()).map(NodeId::as_str),
        "can_commit": survey.can_commit(),
        "term": status.map(|status| status.term),
        "commit_index": status.map(|status| status.commit_index),
        "idle": status.is_some_and(|status| status.is_idle),
        "members": members.collect::<Value>(),
    })
}

/// An element of `groups` in `/v1/status`.
pub(super) fn describe_local(group: &LocalGroup, me: &NodeId) -> Value {
    let mut page = describe(group.id, &group.survey);
    page["keyspace"] = json!(group.keyspace);
    page["error"] = json!(group.survey.errors.get(me).map(ToString::to_string));
    page
}
