//! The log of refused commands and failed logins that `ACL LOG` shows.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::base::hlc::UnixMs;
use crate::protocol::resp::value::Value;

const ENTRIES_MAX: usize = 128;
/// As in Redis, a denial joins an equal one among the newest entries if that was updated recently.
const GROUP_ENTRIES_MAX: usize = 10;
const GROUP_MS_MAX: u64 = 60_000;
/// Clients choose the texts, so an entry keeps only their beginning.
const TEXT_BYTES_MAX: usize = 1024;

/// What was refused.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Denial {
    reason: &'static str,
    is_in_transaction: bool,
    object: Bytes,
    user: Bytes,
}

impl Denial {
    /// `reason` is `command`, `key`, `channel` or `auth`, and `object` is the name of that command, key or channel.
    pub(crate) fn new(reason: &'static str, is_in_transaction: bool, object: &[u8], user: &[u8]) -> Self {
        Self { reason, is_in_transaction, object: shorten(object), user: shorten(user) }
    }
}

fn shorten(text: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&text[..text.len().min(TEXT_BYTES_MAX)])
}

#[derive(Debug)]
struct Entry {
    denial: Denial,
    count: u64,
    client: Bytes,
    id: u64,
    created: UnixMs,
    updated: UnixMs,
}

/// The denials of one node, newest first.
#[derive(Debug, Default)]
pub(crate) struct DenialLog {
    entries: VecDeque<Entry>,
    next_id: u64,
}

impl DenialLog {
    /// `client` is the connection's line in `CLIENT LIST`.
    pub(crate) fn add(&mut self, denial: Denial, client: &str, now: UnixMs) {
        let is_same = |entry: &Entry| entry.denial == denial && now.saturating_sub(entry.updated) <= GROUP_MS_MAX;
        let position = self.entries.iter().take(GROUP_ENTRIES_MAX).position(is_same);
        let (count, id, created) = match position.and_then(|at| self.entries.remove(at)) {
            Some(entry) => (entry.count + 1, entry.id, entry.created),
            None => (1, self.next_id, now),
        };
        self.next_id = self.next_id.max(id + 1);
        let client = shorten(client.trim_end().as_bytes());
        self.entries.push_front(Entry { denial, count, client, id, created, updated: now });
        self.entries.truncate(ENTRIES_MAX);
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }

    /// The reply to `ACL LOG`.
    pub(crate) fn newest(&self, count: usize, now: UnixMs) -> Value {
        let describe = |entry: &Entry| {
            let fields = [
                ("count", Value::Int(entry.count as i64)),
                ("reason", Value::bulk(entry.denial.reason)),
                ("context", Value::bulk(if entry.denial.is_in_transaction { "multi" } else { "toplevel" })),
                ("object", Value::Bulk(entry.denial.object.clone())),
                ("username", Value::Bulk(entry.denial.user.clone())),
                ("age-seconds", Value::Double(now.saturating_sub(entry.updated) as f64 / 1000.0)),
                ("client-info", Value::Bulk(entry.client.clone())),
                ("entry-id", Value::Int(entry.id as i64)),
                ("timestamp-created", Value::Int(entry.created as i64)),
                ("timestamp-last-updated", Value::Int(entry.updated as i64)),
            ];
            Value::Map(fields.into_iter().map(|(name, value)| (Value::bulk(name), value)).collect())
        };
        Value::Array(self.entries.iter().take(count).map(describe).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_equal_denials_share_an_entry() {
        let mut log = DenialLog::default();
        for (key, now) in [(b"a", 0), (b"b", 1), (b"a", 2), (b"b", 2 + GROUP_MS_MAX)] {
            log.add(Denial::new("key", false, key, b"u"), "", now);
        }
        assert_eq!(
            log.entries.iter().map(|entry| (entry.id, entry.count)).collect::<Vec<_>>(),
            [(2, 1), (0, 2), (1, 1)]
        );
        for key in 0..=u8::MAX {
            log.add(Denial::new("key", false, &[key], b"u"), "", 0);
        }
        assert_eq!(log.entries.len(), ENTRIES_MAX);
    }
}
