//! Lists, counts and flushes the keys of a group.

use rand::RngExt;

use super::StateMachine;
use crate::base::hlc::UnixMs;
use crate::base::reply::ReplyKind;
use crate::base::slot::Partition;
use crate::commands::database_op;
use crate::commands::request::ClusterOp;
use crate::protocol::key_query::KeyQuery;
use crate::protocol::native::{decode_payload, encode_payload};
use crate::protocol::resp::encode::ReplyBuf;
use crate::protocol::resp::value::Value;
use crate::protocol::strong::call::{EncodedReplies, GroupResponse};
use crate::protocol::strong::listing::KeysTask;
use crate::storage::execute::databases::selected;
use crate::storage::search::Searched;

impl StateMachine {
    /// `database` is that of the group's rule unless it is given. Only a flush may cover all databases.
    pub(super) fn execute_on_all_keys(&mut self, database: Option<u8>, task: &KeysTask, now: UnixMs) -> ReplyBuf {
        // A *rule* is a keyspace's definition. The built-in keyspace spans all databases, and any other has one.
        let rule = self.store.policy.keyspaces().get(self.group.keyspace).cloned();
        let rule_database = rule.as_ref().filter(|rule| !rule.is_built_in()).map(|rule| rule.database);
        let only_database = database.or(rule_database);
        let database = only_database.unwrap_or(0);

        let payload = match task {
            KeysTask::Count => encode_payload(&self.store.count_all(database).keys),
            KeysTask::List(pattern) => encode_payload(&self.store.all_keys(pattern, now)),
            KeysTask::Scan { partitions, from, count, pattern } => {
                encode_payload(&self.store.scan_range(partitions.clone(), *from, *count, pattern, now))
            }
            KeysTask::Random(draw) => encode_payload(&self.store.random_key_in(database, |_| true, *draw, now)),
            KeysTask::Query(_) => unreachable!("`search_index` answers this"),
            KeysTask::Flush => {
                // A protected keyspace keeps its keys. The router sees that in the count, so there is no error here.
                let may_flush =
                    rule.is_some_and(|rule| rule.history == 0 && rule.signers.is_empty() && !rule.is_immutable());
                if may_flush {
                    self.store.flush_databases(&selected(only_database), now);
                    self.blocked.note_all_written();
                }
                // The reply is the number of keys that remain.
                encode_payload(&self.store.count_all(database).keys)
            }
        };

        let mut reply = ReplyBuf::default();
        reply.write(&payload);
        reply.close(ReplyKind::Value);
        reply
    }

    /// Returns `None` if the query must be repeated on a thread that may block.
    pub(super) fn search_index(&mut self, request: &[u8], now: UnixMs) -> Option<GroupResponse> {
        let Ok(request) = decode_payload(request) else {
            return Some(GroupResponse::Failed("ERR invalid search request".into()));
        };

        let scripts = &self.store.scripts;
        let pause_at = scripts.deadline.filter(|_| scripts.may_change_thread).unwrap_or(UnixMs::MAX);
        // A group offloads no values.
        let Searched::Reply(reply) = self.store.search_index(&request, None, now, pause_at) else { return None };

        let mut replies = EncodedReplies::default();
        replies.bytes = encode_payload(&reply).into();
        Some(GroupResponse::Replies(replies))
    }

    /// Returns true if the current call must continue on this thread, with [`Self::resume`].
    pub(crate) fn is_swapping(&self) -> bool {
        self.swap_at.is_some()
    }

    /// Begins or continues a `SWAPDB` that is logged as one record per partition, not key by key. Returns false if its
    /// time is up.
    pub(super) fn continue_swap(&mut self, pair: [u8; 2], now: UnixMs) -> bool {
        // For a large value, the journal has noted only the key, and reads the value when it is drained. Drain it now,
        // or it would look under a key that has moved to the other database.
        self.has_collected |= self.collect_changes();

        let first = self.swap_at.take().unwrap_or(Partition(0));
        for partition in Partition::all().skip(first.index()) {
            if partition > first && self.has_blocked_too_long() {
                self.swap_at = Some(partition);
                return false;
            }
            self.store.swap_partition(pair, partition, now);
        }

        self.store.invalidate_all();
        self.blocked.note_all_written();
        true
    }

    /// Executes a command on whole databases in the main shard.
    pub(super) fn execute_on_databases(&mut self, op: &ClusterOp, now: UnixMs) -> Value {
        if let Some(query) = KeyQuery::of_read(op) {
            let draw = self.store.execution.rng().random();
            return self.store.list(op, query, draw, now);
        }

        if let Some(pair) = op.swapped() {
            if let Err(error) = self.store.swap_key_by_key(pair, now) {
                return Value::error(error);
            }
        } else {
            let database = database_op::query(op).map(|query| query.database);
            self.store.flush_databases(&selected(database), now);
        }

        self.store.invalidate_all();
        self.blocked.note_all_written();
        Value::OK
    }
}
