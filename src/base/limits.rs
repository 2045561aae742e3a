//! Fixed limits that several modules share, and the reasons for them. Configurable limits are in `config`.

use std::time::Duration;

/// Maximum key length. An entry encodes the length in at most three bytes.
pub const KEY_BYTES_MAX: usize = 64 * 1024;
/// Default maximum value length, as in Redis.
pub const VALUE_BYTES_DEFAULT: usize = VALUE_BYTES_MAX;
/// Upper bound for the configured value length, as in Redis.
pub const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum inline command length, as in Redis.
pub const INLINE_BYTES_MAX: usize = 64 * 1024;
/// Maximum arguments per command, as in Redis.
pub const ARGS_MAX: usize = 1024 * 1024;
/// Maximum total size of a command's arguments, as in Redis (`client-query-buffer-limit`).
pub const COMMAND_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Values of at least this size get their own allocation and are received and sent without copying.
pub const LARGE_VALUE_BYTES: usize = 32 * 1024;
/// A value of at least this size is not copied where that can be avoided. A rename of it is logged as an operation.
pub(crate) const HUGE_VALUE_BYTES: usize = if cfg!(test) { 2 * LARGE_VALUE_BYTES } else { 4 << 20 };
/// The largest Raft entry, and the largest replies to one call: the longest value and key, and some headers.
pub(crate) const ENTRY_BYTES_MAX: usize = VALUE_BYTES_MAX + KEY_BYTES_MAX + 32 * 1024;
/// Maximum subcommands per `BITFIELD`. They run atomically, in well under a millisecond.
pub const BITFIELD_OPS_MAX: usize = 16 * 1024;
/// Members that a union, intersection or difference may read, which takes up to half a minute.
pub(crate) const COMBINED_MEMBERS_MAX: usize = 32 << 20;
/// Total size of the sources of `BITOP`, which takes a few seconds.
pub(crate) const BITOP_BYTES_MAX: u64 = 4 << 30;
/// Maximum commands that a connection submits per batch, for fairness. The rest wait in its read buffer.
pub const BATCH_OPS_MAX: usize = 1024;
/// Size of one socket read.
pub const READ_CHUNK_BYTES: usize = 64 * 1024;
/// Unread reply bytes at which a connection stops reading. Allows a client to pipeline 200,000 commands before its
/// first read.
pub const OUTPUT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Requests in flight per arbiter before clients get `BUSY`. Allows 500 clients with pipelines of 64, and limits
/// the backlog to about 50 ms of work.
pub const INFLIGHT_OPS_MAX: usize = 32 * 1024;
/// Maximum operations in flight from one batch: a few milliseconds of work, so that a command with a million keys does
/// not block other clients.
pub const BATCH_INFLIGHT_OPS_MAX: usize = 8 * 1024;
/// Maximum bytes of requests in flight per arbiter.
pub const INFLIGHT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Maximum peer requests in flight. The pool is separate from the clients' so that two busy nodes cannot deadlock. Peer
/// queries have another pool of this size, because forwarded requests may depend on them.
pub const PEER_INFLIGHT_OPS_MAX: usize = 64 * 1024;
/// The operations per transaction that releases up to 0.4.0 accept. Only the bytes are limited now.
pub const TRANSACTION_OPS_MAX: usize = 128 * 1024;
/// Maximum bytes of commands between `MULTI` and `EXEC`, as they are received and again once they are parsed.
pub const TRANSACTION_BYTES_MAX: usize = INFLIGHT_BYTES_MAX / 2;
/// Maximum bytes of a single-partition transaction with several commands. It must fit the replication queue so that it
/// is replicated in full.
pub const ATOMIC_BATCH_BYTES_MAX: usize = OUTBOX_BYTES_MAX;
/// Maximum watched keys per connection.
pub const WATCHED_KEYS_MAX: usize = 16 * 1024;
/// Maximum bytes of watched keys per connection.
pub const WATCHED_BYTES_MAX: usize = 1024 * 1024;

/// Maximum channel name length. Fits the keyspace channel of the longest key.
pub const CHANNEL_BYTES_MAX: usize = KEY_BYTES_MAX + 64;
/// Maximum glob pattern length. Matching costs up to 16 steps per byte of the name.
pub const PATTERN_BYTES_MAX: usize = 1024;
/// Maximum length of a client or library name, which is stored until the connection closes.
pub const CLIENT_NAME_BYTES_MAX: usize = 1024;
/// Maximum subscriptions per connection.
pub const SUBSCRIPTIONS_MAX: usize = 64 * 1024;
/// Maximum bytes of subscribed names per connection.
pub const SUBSCRIPTIONS_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum subscriptions per node, about 100 MiB of tables.
pub const NODE_SUBSCRIPTIONS_MAX: usize = 1024 * 1024;
/// Maximum bytes of subscribed names per node.
pub const NODE_SUBSCRIPTIONS_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Queued bytes above which a subscriber is disconnected, like Redis's `client-output-buffer-limit pubsub 32mb`.
pub const PUSH_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Maximum bytes queued for all subscribers of a node. At the limit, subscribers with more than [`PUSH_BYTES_KEPT`]
/// queued are disconnected.
pub const PUSHES_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Bytes that a subscriber may queue regardless of the node-wide limit.
pub const PUSH_BYTES_KEPT: usize = 1024 * 1024;
/// Queued messages move to the output buffer while it holds less than this.
pub const PUSH_BYTES_AHEAD: usize = 256 * 1024;
/// Maximum bytes of pub/sub messages queued per member. Further messages are dropped and counted.
pub const PUBLISH_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Maximum keyspace events queued per node. Further events are dropped and counted.
pub const KEYSPACE_EVENTS_MAX: usize = 256 * 1024;

/// Maximum connections that await their first byte, using descriptors reserved for peers. Further ones count as clients
/// immediately.
pub const UNDECIDED_CONNECTIONS_MAX: usize = 256;
/// Maximum inbound peer connections. Each data arbiter of a peer opens one; this allows 16 per member in the largest
/// cluster.
pub const PEER_CONNECTIONS_MAX: usize = 16 * 1024;
/// A new connection that sends nothing for this long counts as a client.
pub const FIRST_BYTE_MAX: Duration = Duration::from_secs(1);
/// Handshake timeout of a native connection, from its first byte.
pub const HELLO_MAX: Duration = Duration::from_secs(2);

/// Maximum user name length.
pub const USER_BYTES_MAX: usize = 64;
/// Maximum password length. Bounds the hashing work for unauthenticated clients.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Maximum number of users in the file, and of run-time users.
pub const USERS_MAX: usize = 4096;
/// Maximum key prefixes per user. Each request is checked against all of them.
pub const PREFIXES_MAX: usize = 64;
/// Time allowed for authentication after connecting.
pub const LOGIN_MAX: Duration = Duration::from_secs(10);
/// Maximum arguments per command before authentication, as in Redis.
pub const UNAUTHENTICATED_ARGS_MAX: usize = 10;
/// Maximum argument length before authentication, as in Redis.
pub const UNAUTHENTICATED_ARG_BYTES_MAX: usize = 16 * 1024;
/// Unread reply bytes at which an unauthenticated connection stops reading. A request of a few bytes can produce a
/// 200-byte error.
pub const UNAUTHENTICATED_OUTPUT_BYTES_MAX: usize = 64 * 1024;

/// Frames in flight at which a native client connection stops reading. Allows multiplexing of `quorum` and `all`
/// requests. Clients stay below it so that their pings are still read.
pub const CLIENT_INFLIGHT_FRAMES_MAX: usize = 256;

/// Watch streams that a node serves at once. They can take half of the admin port's connections.
pub(crate) const WATCHES_MAX: usize = 128;

/// Maximum bytes of partly received commands per arbiter: two values of the maximum size. At the limit,
/// large commands get `BUSY`.
pub const CONNECTIONS_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Reply bytes per batch above which the remaining operations are rejected.
pub const BATCH_REPLY_BYTES_MAX: usize = OUTPUT_BYTES_MAX;
/// Reply memory, excluding shared values, at which a client is disconnected (Redis's `client-output-buffer-limit`).
pub const OUTPUT_BYTES_CUT: usize = 1024 * 1024 * 1024;

/// Longest frame of the native protocol: one value of the largest size and its key, with room for the rest.
pub const FRAME_BYTES_MAX: usize = VALUE_BYTES_MAX + KEY_BYTES_MAX + 64 * 1024;
/// Maximum encoded membership size, ample for 2,000 records.
pub const MEMBERSHIP_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A sender closes a frame at this size, unless one entry is larger.
pub const FRAME_BYTES_TARGET: usize = 256 * 1024;
/// Unsent or unacknowledged replication bytes per peer and data arbiter. At the limit, a batch is dropped for that peer
/// and counted, and its partitions are marked for repair. Below it, a batch is queued in full, so the queue can exceed
/// the limit by one batch, whose size admission control bounds.
pub const OUTBOX_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Default memory for hints, about half a million keys.
pub const HINTS_BYTES_DEFAULT: u64 = 64 * 1024 * 1024;

/// Maximum request IDs cached to deduplicate retries.
pub const RECENT_REQUESTS_MAX: usize = 64 * 1024;
/// Maximum bytes of cached replies per store. The oldest are dropped first.
pub const RECENT_REPLIES_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of a cached reply. For a longer one, only the request's completion is recorded.
pub const RECENT_REPLY_BYTES_MAX: usize = 64 * 1024;
/// Lifetime of a cached request ID. Exceeds the request timeout.
pub const RECENT_REQUEST_TTL: Duration = Duration::from_secs(30);

/// Remote stamps further ahead than this are refused.
pub const CLOCK_AHEAD_MAX: Duration = Duration::from_millis(500);

/// Duration of a coordinator's lease on a key: half to start the write and half for it to reach the replica.
pub const LEASE_MAX: Duration = Duration::from_millis(400);
/// How long a quorum read remains usable: half a lease.
pub const QUORUM_READ_AGE_MAX: Duration = Duration::from_millis(200);
/// Versions written under a lease are within this time of its ballot, which gives the next lease holder a lower bound.
pub const LEASE_STAMPS_MAX: Duration = Duration::from_millis(300);
/// Leases per store beyond which expired ones are dropped at once.
pub const LEASES_MAX: usize = 64 * 1024;
/// Leases per store at which the oldest is dropped even if it is active. This delays all new leases.
pub(crate) const ACTIVE_LEASES_MAX: usize = 4 * LEASES_MAX;
/// How long after the start of a quorum read later requests may write under its leases.
pub(crate) const LEASE_REUSE_MAX: Duration = Duration::from_millis(50);

/// A link with outstanding requests is stalled after this long without input. Requests then go to the next replica,
/// which keeps failover within 300 ms.
pub const LINK_SILENCE_MAX: Duration = Duration::from_millis(200);
/// A forwarded call must start within this time, plus the transfer time of earlier bytes. After that, the sender may
/// try another replica.
pub const CALL_BEGINS_MAX: Duration = Duration::from_millis(200);
/// A link is closed after this long without input. Anti-entropy repairs the writes that were in flight.
pub const LINK_STALL_MAX: Duration = Duration::from_secs(2);
/// Assumed minimum link throughput, half of 1 Gbit/s. Extends the start deadline of a call queued behind other data.
pub const LINK_BYTES_PER_SEC_MIN: u64 = 64 * 1024 * 1024;
/// Unsent bytes per peer and data arbiter, including replication, at which new calls are rejected.
pub const LINK_BYTES_MAX: u64 = 2 * OUTBOX_BYTES_MAX as u64;
/// Timeout for connecting to a peer.
pub const DIAL_TIMEOUT: Duration = Duration::from_millis(200);
/// How long a peer is skipped after a failed dial or a broken link.
pub const LINK_RETRY_AFTER: Duration = Duration::from_millis(250);
/// A client's request is answered within this time, with `TIMEOUT` if need be, unless a long request is running.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum duration of `WAIT` and `WAITAOF`. Unlike in Redis, a timeout of 0 is also capped, because `WAIT` holds an
/// admission permit.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// The default and the highest `--script-time-limit`.
pub(crate) const SCRIPT_TIME_DEFAULT: Duration = Duration::from_secs(10);
pub(crate) const SCRIPT_TIME_MAX: Duration = Duration::from_secs(300);
/// A data thread that is blocked for longer counts as failed.
pub(crate) const BLOCKED_MAX: Duration = Duration::from_secs(60);

/// Time allowed to receive a request, plus one second per [`CLIENT_BYTES_PER_SEC_MIN`] bytes. The `client_timeout`
/// setting covers idle connections.
pub const CLIENT_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum upload rate of a client.
pub const CLIENT_BYTES_PER_SEC_MIN: usize = 64 * 1024;
/// A client that reads none of its pending replies for this long is disconnected.
pub const CLIENT_STALL_TIMEOUT: Duration = Duration::from_secs(60);
/// The stall timeout while [`CONNECTIONS_BYTES_MAX`] or the reply budget is exhausted, so that stalled clients cannot
/// starve others.
pub const CLIENT_STALL_PRESSED: Duration = Duration::from_secs(5);

/// Keys examined per expiry tick and store.
pub const EXPIRY_KEYS_PER_TICK: usize = 2_000;
/// Maximum entries per repair frame. Delays clients by about 0.25 ms.
pub const SYNC_ENTRIES_PER_FRAME: usize = 256;
/// Size at which a repair reply or push is ended.
pub const SYNC_BYTES_PER_FRAME: usize = 16 * 1024 * 1024;
/// Entries per slice of a streamed partition, few enough not to delay clients on either node.
pub(crate) const SLICE_ENTRIES_MAX: u16 = 128;
/// The same for a distant peer, where each slice costs a long round trip.
pub(crate) const DISTANT_SLICE_ENTRIES_MAX: u16 = 2_048;
/// A slice ends once its keys or its values reach this size.
pub(crate) const SLICE_BYTES_TARGET: usize = 256 * 1024;
/// Maximum gossip datagram size. Fits an Ethernet frame with common tunnel headers.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;

/// Maximum number of joined or leaving members.
pub const MEMBERS_MAX: usize = 1024;

/// Maximum number of records of departed members.
pub const TOMBSTONES_MAX: usize = 1024;

/// Longest `host:port`: a DNS name of 253 bytes, a colon and a port.
pub const ADDRESS_BYTES_MAX: usize = 260;

#[doc(hidden)]
pub use super::deprecated::limits::*;
