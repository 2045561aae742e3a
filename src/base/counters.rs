//! Event counters. Each actor or connection pool owns one set, so no atomics are needed. The sets are summed on demand.

macro_rules! counters {
    ($($(#[doc = $doc:literal])+ $name:ident => $metric:literal,)*) => {
        /// Identifies a counter.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[repr(usize)]
        pub enum Counter {
            $($(#[doc = $doc])+ $name,)*
        }

        impl Counter {
            /// Every counter, in order.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// The name on the metrics page, without the `trellis_` prefix and the `_total` suffix.
            pub fn metric(self) -> &'static str {
                match self {
                    $(Self::$name => $metric,)*
                }
            }

            /// Returns the help text for the metrics page: the counter's doc comment without its final full stop.
            pub(crate) fn help(self) -> &'static str {
                let doc = match self {
                    $(Self::$name => concat!($($doc),+),)*
                };
                doc.trim_start().trim_end_matches('.')
            }
        }
    };
}

counters! {
    /// Connections accepted.
    ConnectionsAccepted => "connections_accepted",
    /// Connections that could not be accepted, most often because too many files are open.
    AcceptsFailed => "accepts_failed",
    /// Connections refused at the limit.
    ConnectionsRefused => "connections_refused",
    /// Connections closed by the idle timeout.
    ConnectionsIdle => "connections_closed_idle",
    /// Connections closed because the client did not read its replies or finish its request in time.
    ConnectionsSlow => "connections_closed_slow",
    /// Connections closed for exceeding the output buffer limit.
    ConnectionsOutput => "connections_closed_output",
    /// Connections closed for breaking the RESP protocol or its limits.
    RespErrors => "protocol_errors_resp",
    /// Connections closed for breaking the memcached protocol or its limits.
    MemcachedErrors => "protocol_errors_memcached",
    /// Connections closed for breaking the native protocol or its limits.
    NativeErrors => "protocol_errors_native",
    /// Native connections rejected for a cluster name or protocol version mismatch.
    NativeStrangers => "native_strangers_refused",
    /// Requests rejected by admission control.
    Busy => "requests_refused_busy",
    /// Requests refused because the node is stopping.
    Shutdown => "requests_refused_shutdown",
    /// Commands from clients.
    Commands => "commands",
    /// Unknown or malformed commands.
    CommandErrors => "commands_refused",
    /// Operations executed for a key this node coordinates.
    OpsLocal => "ops_local",
    /// Operations forwarded to their coordinator.
    OpsForwarded => "ops_forwarded",
    /// Operations other nodes forwarded here.
    OpsReceived => "ops_received",
    /// Forwarded operations sent again to the next replica.
    OpsRetried => "ops_retried",
    /// Retried operations answered from the deduplication cache.
    OpsDeduplicated => "ops_deduplicated",
    /// Forwarded operations rejected because this node does not serve the key or defers to another coordinator.
    OpsMisdirected => "ops_misdirected",
    /// Transactions rejected for exceeding the size or watched key limit.
    TransactionsRefused => "transactions_refused",
    /// Transactions aborted because a watched key changed.
    TransactionsFailed => "transactions_failed",
    /// Forwarded operations rejected because their start deadline had passed.
    OpsLate => "ops_late",
    /// Requests answered `NOQUORUM`.
    NoQuorum => "requests_noquorum",
    /// Requests answered `TIMEOUT`.
    Timeout => "requests_timeout",
    /// Operations abandoned after a deadline passed or their quorum read became invalid. The latter are retried.
    Abandoned => "requests_abandoned",
    /// Reads that found a value.
    Hits => "keyspace_hits",
    /// Reads that found no value.
    Misses => "keyspace_misses",
    /// Keys evicted at the memory limit.
    Evicted => "evicted_keys",
    /// Values offloaded from memory to disk.
    Cooled => "cold_values_written",
    /// Offloaded values read back from disk.
    ColdReads => "cold_values_read",
    /// Keys removed on expiry.
    Expired => "expired_keys",
    /// Writes rejected at the memory limit.
    OutOfMemory => "writes_refused_oom",
    /// Memcached items rejected as too large.
    ItemsTooLarge => "items_refused_too_large",
    /// Entries from replicas that were applied.
    EntriesApplied => "entries_applied",
    /// Replicated entries ignored because the local entry was at least as new.
    EntriesStale => "entries_stale",
    /// Entries rejected because their timestamp was too far in the future.
    EntriesFarFuture => "entries_refused_far_future",
    /// Stale entries rejected or purged because their tombstone had already been collected.
    EntriesOutlived => "entries_outlived",
    /// Advances of a partition's tombstone GC watermark.
    PartitionsSettled => "partitions_settled",
    /// Tombstones dropped because every replica had them.
    TombstonesCollected => "tombstones_collected",
    /// Entries queued for replicas.
    EntriesSent => "replication_entries",
    /// Entries dropped because a replica's send queue was full or its link was down.
    EntriesDropped => "replication_entries_dropped",
    /// Hints stored for keys that a replica missed. A key with a pending hint counts once.
    HintsStored => "hints_stored",
    /// Hints delivered to their replica.
    HintsHandedOver => "hints_handed_over",
    /// Hints left to anti-entropy repair: over the size or age limit, rejected, evicted, or for a removed member.
    HintsDropped => "hints_dropped",
    /// Bytes of replication sent.
    ReplicationBytes => "replication_bytes",
    /// Links to peers opened.
    LinksOpened => "links_opened",
    /// Failed connection attempts to peers.
    DialsFailed => "dials_failed",
    /// Established peer links that failed.
    LinksBroken => "links_broken",
    /// Peer links closed because the peer stopped responding.
    LinksSilent => "links_silent",
    /// Entries sent to stale replicas by read repair.
    ReadRepairs => "read_repairs",
    /// Reads at consistency level one that were sampled for read repair.
    ReadsChecked => "reads_checked",
    /// Quorum reads retried.
    SurveysRepeated => "surveys_repeated",
    /// Keys and entries refused because another coordinator has the key's lease.
    LeasesRefused => "leases_refused",
    /// Keys and entries rejected because the sender used a different route.
    RoutesRefused => "routes_refused",
    /// Partitions compared with a replica and found equal.
    SyncsEqual => "sync_partitions_equal",
    /// Partitions compared with a replica and found divergent.
    SyncsDifferent => "sync_partitions_different",
    /// Entries received through anti-entropy repair.
    SyncEntries => "sync_entries",
    /// Bytes sent and received by anti-entropy repairs that this node started, including entries.
    SyncBytes => "sync_bytes",
    /// Gossip datagrams received.
    Datagrams => "gossip_datagrams",
    /// Gossip datagrams rejected as malformed.
    DatagramsGarbage => "gossip_refused_garbage",
    /// Gossip datagrams rejected for a protocol version mismatch.
    DatagramsVersion => "gossip_refused_version",
    /// Gossip datagrams rejected for a cluster name mismatch.
    DatagramsCluster => "gossip_refused_cluster",
    /// Gossip datagrams rejected because they were unsealed or sealed with an unknown key.
    DatagramsForeign => "gossip_refused_foreign",
    /// Datagrams refused as forged or damaged.
    DatagramsForged => "gossip_refused_forged",
    /// Gossip datagrams rejected as replayed or older than the replay window.
    DatagramsReplayed => "gossip_refused_replayed",
    /// Members rejected because the failure detector was full.
    MembersRefused => "gossip_members_refused",
    /// Gossip datagrams that could not be sent.
    DatagramsUnsent => "gossip_unsent",
    /// Internal failure detector errors. A non-zero value indicates a bug.
    GossipFaults => "gossip_faults",
    /// Membership exchanges completed.
    MembershipPulls => "membership_pulls",
    /// Membership exchanges deferred because too many were in flight.
    MembershipPullsPutOff => "membership_pulls_put_off",
    /// Log lines dropped because the output was blocked or failed.
    LogLinesDropped => "log_lines_dropped",
    /// Gossip datagrams sent.
    DatagramsSent => "gossip_datagrams_sent",
    /// HTTP requests for keys refused as malformed, too large or too slow.
    HttpRefused => "http_requests_refused",
    /// Connections rejected for not using TLS or presenting an invalid certificate.
    TlsRefused => "connections_refused_tls",
    /// Authentication attempts with a wrong password or token.
    LoginsFailed => "logins_failed",
    /// Authentication attempts throttled after too many failures from the same address.
    LoginsPutOff => "logins_refused_too_many",
    /// Connections closed because the client did not authenticate in time.
    LoginsLate => "connections_closed_login",
    /// Requests rejected because the client was not authenticated.
    Unauthenticated => "requests_refused_unauthenticated",
    /// Requests rejected because the user lacked permission.
    Denied => "requests_refused_denied",
    /// Native connections that failed cluster key authentication.
    MembersUnproven => "members_refused_unproven",
    /// Connections closed by `CLIENT KILL`.
    ConnectionsKilled => "connections_closed_killed",
    /// Connections closed because their requests had waited while the node was frozen.
    ConnectionsFrozen => "connections_closed_frozen",
    /// Messages that clients of this node published.
    MessagesPublished => "messages_published",
    /// Pub/sub messages delivered locally, counted once per subscriber.
    MessagesDelivered => "messages_delivered",
    /// Pub/sub messages forwarded, counted once per member.
    MessagesForwarded => "messages_forwarded",
    /// Pub/sub messages whose delivery to another member failed or was not confirmed.
    MessagesLost => "messages_lost",
    /// Keyspace events dropped because the publish queue was full.
    NoticesDropped => "keyspace_events_dropped",
    /// Subscriber connections closed for reading too slowly.
    SubscribersSlow => "connections_closed_subscriber",
    /// Subscriptions refused because there were too many.
    SubscriptionsRefused => "subscriptions_refused",
    /// Subscriptions confirmed before all members knew of them.
    SubscriptionsUnconfirmed => "subscriptions_unconfirmed",
    /// Values fetched from another replica because this one lacked them.
    ValuesFetched => "values_fetched",
    /// Attempts to fetch a value that failed.
    FetchesFailed => "value_fetches_failed",
    /// Deltas and references left to repair because too many were waiting for their values.
    FetchRecordsDropped => "value_fetch_records_dropped",
    /// Bytes of large values sent in chunks to other replicas.
    ChunkBytes => "value_chunk_bytes",
    /// Deltas and values from other replicas that were malformed or had a wrong checksum.
    ChecksumMismatches => "checksum_mismatches",
    /// Deltas applied from other replicas or the log.
    DeltasApplied => "deltas_applied",
    /// Writes refused because they would change or delete an immutable key.
    ImmutableRefused => "immutable_writes_refused",
    /// Values of immutable keys that were proposed again, because they were not known to be decided.
    ImmutableProposals => "immutable_proposals_repeated",
    /// Causal writes that were stored beside a concurrent value.
    SiblingsAdded => "causal_siblings_added",
    /// Causal writes refused at the sibling limit.
    SiblingsRefused => "causal_writes_refused",
    /// Blob chunks stored on this node.
    BlobChunksStored => "blob_chunks_stored",
    /// Copies of blob chunks that were not sent, because the replica had them.
    BlobChunksDeduplicated => "blob_chunks_deduplicated",
    /// Blob chunks that failed verification.
    BlobChunksCorrupt => "blob_chunks_corrupt",
    /// Missing or corrupt blob chunks fetched from other members.
    BlobChunksRepaired => "blob_chunks_repaired",
    /// Blob chunks removed because they were unused or had moved.
    BlobChunksCollected => "blob_chunks_collected",
    /// Reads that this node answered from its own replica for connections that use local reads.
    LocalReads => "local_reads",
    /// Operations that skipped their quorum read, because an earlier one had leased the key.
    LeasesReused => "leases_reused",
}

/// One owner's counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Counters([u64; Counter::ALL.len()]);

impl Default for Counters {
    fn default() -> Self {
        Self([0; Counter::ALL.len()])
    }
}

impl Counters {
    pub(crate) fn set(&mut self, counter: Counter, count: u64) {
        self.0[counter as usize] = count;
    }

    /// Adds `n`.
    pub fn add(&mut self, counter: Counter, n: u64) {
        self.0[counter as usize] += n;
    }

    /// Adds one.
    pub fn inc(&mut self, counter: Counter) {
        self.add(counter, 1);
    }

    /// The count.
    pub fn count(&self, counter: Counter) -> u64 {
        self.0[counter as usize]
    }

    /// Returns the increase since `before`. Saturates at zero, since a sample may lack some owners.
    pub fn since(&self, before: &Self) -> Self {
        let mut since = self.clone();
        for (mine, theirs) in since.0.iter_mut().zip(before.0) {
            *mine = mine.saturating_sub(theirs);
        }
        since
    }

    /// Adds another owner's counts to these.
    pub fn merge(&mut self, other: &Self) {
        for (mine, theirs) in self.0.iter_mut().zip(other.0) {
            *mine += theirs;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_add_up_by_name() {
        let mut a = Counters::default();
        let mut b = Counters::default();
        a.inc(Counter::Busy);
        b.add(Counter::Busy, 2);
        b.inc(Counter::Hits);
        a.merge(&b);
        assert_eq!((a.count(Counter::Busy), a.count(Counter::Hits)), (3, 1));
        let since = a.since(&b);
        assert_eq!((since.count(Counter::Busy), since.count(Counter::Hits)), (1, 0));
        assert_eq!(b.since(&a).count(Counter::Busy), 0);
    }

    #[test]
    fn metric_names_are_distinct() {
        let mut names: Vec<_> = Counter::ALL.iter().map(|c| c.metric()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), Counter::ALL.len());
    }
}
