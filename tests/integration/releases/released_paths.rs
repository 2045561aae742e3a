//! Compiles the public paths of releases 0.1.0 to 0.5.0. Never remove a name.

#![allow(deprecated, unused_imports)]

/// Imports the items of each module.
macro_rules! items {
    ($($($module:ident)::+ { $($name:ident)* })*) => {$(const _: () = {
        use trellis::$($module)::+::{$($name),*};
    };)*};
}

/// Names the methods and constants of each type. Generic ones are left out, because they need type arguments.
macro_rules! methods {
    ($($($owner:ident)::+ { $($name:ident)* })*) => {$(const _: () = {
        use trellis::$($owner)::+ as Owner;
        let _ = || { $(let _ = Owner::$name;)* };
    };)*};
}

// Releases 0.1.0 and 0.2.0, as listed by rustdoc's JSON output.
items! {
    access { budget greeting handshake keys seal throttle users }
    access::budget { Budget }
    access::greeting { AuthMethod Greeting Handshake HandshakeError HandshakeInfo Login Pass Step Unwelcome Welcomed
        welcome_member }
    access::handshake { AuthMethod Greeting Handshake HandshakeError HandshakeInfo Login Pass Step Unwelcome Welcomed
        welcome_member }
    access::keys { BadKeys ClusterKey ClusterKeys Side }
    access::seal { Refused Seals }
    access::throttle { ATTEMPT_EVERY_MS MISTAKES_FREE Origin TURN_MS_MAX Throttle TooMany }
    access::users { BadUsers Credentials Token Users hash }
    actors { admission blobs clock connection control gossip guard handles identity latency live local node process
        pubsub release repair replication report ring router runtime store sync topology views }
    actors::admission { Admission Budget Permit Share }
    actors::blobs { BLOB_BYTES_MAX BlobError Blobs Hash UploadId }
    actors::clock { Clock }
    actors::connection { Accepted AskStats Census ConnectionStats ConnectionTracker Connections HttpKeyRequest
        HttpOperation IncrementCounter KillClients ListClients Note Open Outside Port Wanted handles hold_until_met
        pause_until_connected subscriptions topology }
    actors::connection::handles { Handles MemcachedSettings Settings }
    actors::connection::subscriptions { MemberUnreachable Unasked names subscribers }
    actors::control { pages report }
    actors::control::pages { error }
    actors::control::report { Report }
    actors::gossip { AskStats Doubt GossipActor GossipStats Hang ProbeMember SayGoodbye }
    actors::guard { Authenticator BadSecrets Guard LoginError NoEntry }
    actors::handles { Handles MemcachedSettings Settings }
    actors::identity { Identity }
    actors::latency { BUCKETS Histogram Latencies }
    actors::live { Baseline Live RuntimeSettings }
    actors::local { Gone Local }
    actors::node { Bound DiskError Hung Node StartError World bind block_on start start_with }
    actors::process { LOG_LINES_DROPPED Usage usage }
    actors::pubsub { AskStats Broker BrokerStats Counts Deliver Feed Full Heed Hub HubStats Inbox MemberUnreachable
        Names Publish SetClasses Subscribe Unasked Unsubscribe UpdateInterest Waiting change names subscribers }
    actors::release { release }
    actors::repair { AskStats CommitWatermark LockForRepair ProposeWatermark Settle Settles SyncActor SyncStats Visit }
    actors::replication { AskStats AwaitReplicas CallPeer ClockDrifted Committed Diverged Drain HandOver LinkError
        Mistimed OpenLink Outgoing Peek Push Replicate Replication ReplicationStats ReportTo Unread ViewChanged }
    actors::report { Report }
    actors::ring { AnnounceThrough AskStats Depart Exchange Forget Holds KeepOn Leave LivenessChanged OwnMembership
        PersistTo PullFrom Reshare RingActor RingConfig RingStats SeedsMet Sighted Stay Subscribe initial_view knowing
        read_membership record }
    actors::router { AskStats Batch Front Open PeerBatch Router RouterHandle RouterStats SharedView cursor_at }
    actors::runtime { admission auth clock identity latency lazy_free process settings view }
    actors::runtime::admission { Admission Budget Permit Share }
    actors::runtime::auth { Authenticator BadSecrets Guard LoginError NoEntry }
    actors::runtime::clock { Clock }
    actors::runtime::identity { Identity }
    actors::runtime::latency { BUCKETS Histogram Latencies }
    actors::runtime::lazy_free { release }
    actors::runtime::process { LOG_LINES_DROPPED Usage usage }
    actors::runtime::settings { Baseline Live RuntimeSettings }
    actors::runtime::view { SharedView ViewChanged }
    actors::store { AdvanceWatermark Answer AskFingerprints AskPrints AskRangeDigests AskStats AskSums Audience Ballot
        Count DeferredReply Digests Drop EventSink Execute Executed Flush Grounds Guard Held Kept KeyQuery Keys
        KeyspaceEvents Lapse MarkStale Match Merge Merged Noticed Notify Outlive Panic Peek PurgeStale
        Question QuorumContext QuorumRead QuorumReadReply RandomKey Record ResetWatermarks Restamp SCAN_BYTES_MAX
        SCAN_PAGE_KEYS_MAX Scan ScannedPage SetBudget SetWriteFence Settle Sizes StampsAbove StoreActor StoreStats
        Survey Surveyed Unread Unsettle enable_defrag shards within_scan_bytes }
    actors::store::shards { Gone Local }
    actors::sync { AskStats CommitWatermark LockForRepair ProposeWatermark Settle Settles SyncActor SyncStats Visit }
    actors::views { error }
    admin { serve serve_grpc }
    base { bitfield channel counters database entry eviction full_value glob hlc id item level limits marks metadata
        notify number op outcome reply seen slot user watch whole }
    base::bitfield { Field Overflow Verb decode encode }
    base::channel { Kind }
    base::counters { Counter Counters }
    base::database { DATABASES is_reserved split stored_key }
    base::entry { Body BodyRef Entry EntryRef }
    base::eviction { Eviction }
    base::full_value { FullValue Whole }
    base::glob { matches }
    base::hlc { Hlc TooFarAhead UnixMs Version }
    base::id { BadName ClusterName NAME_BYTES_MAX NodeId RequestId Zone }
    base::item { ItemAct ItemOpKind ItemOptions ItemOutcome ItemReply ItemTerms ItemValue Mode OPTIONS_BYTES_MAX Only
        Precondition TERMS_BYTES_MAX cas_unique }
    base::level { BadLevel Level }
    base::limits { ARGS_MAX ATOMIC_BATCH_BYTES_MAX BATCH_INFLIGHT_OPS_MAX BATCH_OPS_MAX BATCH_REPLY_BYTES_MAX
        BITFIELD_OPS_MAX CALL_BEGINS_MAX CHANNEL_BYTES_MAX CLIENT_BYTES_PER_SEC_MIN CLIENT_FRAMES_UNDER_WAY_MAX
        CLIENT_INFLIGHT_FRAMES_MAX CLIENT_NAME_BYTES_MAX CLIENT_REQUEST_TIMEOUT CLIENT_STALL_PRESSED
        CLIENT_STALL_TIMEOUT CLOCK_AHEAD_MAX COMMAND_BYTES_MAX CONNECTIONS_BYTES_MAX DATAGRAM_BYTES_MAX DIAL_TIMEOUT
        EXPIRY_KEYS_PER_TICK EXPIRY_KEYS_PER_TURN FIRST_BYTE_MAX FRAME_BYTES_MAX FRAME_BYTES_TARGET HELLO_MAX
        HINTS_BYTES_DEFAULT INFLIGHT_BYTES_MAX INFLIGHT_OPS_MAX INLINE_BYTES_MAX KEYSPACE_EVENTS_MAX KEY_BYTES_MAX
        LARGE_VALUE_BYTES LEASES_MAX LEASE_MAX LEASE_STAMPS_MAX LINK_BYTES_MAX LINK_BYTES_PER_SEC_MIN LINK_RETRY_AFTER
        LINK_SILENCE_MAX LINK_STALL_MAX LOGIN_MAX MEMBERSHIP_BYTES_MAX NODE_SUBSCRIPTIONS_BYTES_MAX
        NODE_SUBSCRIPTIONS_MAX NOTICES_MAX ONE_GO_BYTES_MAX OPS_UNDER_WAY_MAX OUTBOX_BYTES_MAX OUTPUT_BYTES_CUT
        OUTPUT_BYTES_MAX PASSWORD_BYTES_MAX PATTERN_BYTES_MAX PEER_CONNECTIONS_MAX PEER_INFLIGHT_OPS_MAX PREFIXES_MAX
        PUBLISH_BYTES_MAX PUSHES_BYTES_MAX PUSH_BYTES_AHEAD PUSH_BYTES_KEPT PUSH_BYTES_MAX QUORUM_READ_AGE_MAX
        READ_CHUNK_BYTES RECENT_REPLIES_BYTES_MAX RECENT_REPLY_BYTES_MAX RECENT_REQUESTS_MAX RECENT_REQUEST_TTL
        REQUEST_TIMEOUT STRANGER_ARGS_MAX STRANGER_ARG_BYTES_MAX STRANGER_OUTPUT_BYTES_MAX SUBSCRIPTIONS_BYTES_MAX
        SUBSCRIPTIONS_MAX SURVEY_FRESH_MAX SYNC_BYTES_PER_FRAME SYNC_ENTRIES_PER_FRAME TRANSACTION_BYTES_MAX
        TRANSACTION_OPS_MAX UNAUTHENTICATED_ARGS_MAX UNAUTHENTICATED_ARG_BYTES_MAX UNAUTHENTICATED_OUTPUT_BYTES_MAX
        UNDECIDED_CONNECTIONS_MAX USERS_MAX USER_BYTES_MAX VALUE_BYTES_DEFAULT VALUE_BYTES_MAX WATCHED_BYTES_MAX
        WATCHED_KEYS_MAX }
    base::marks { ItemMetadata Marks }
    base::metadata { ItemMetadata Marks }
    base::notify { Classes KEYEVENT KEYSPACE }
    base::number { NOT_AN_INTEGER integer unsigned_prefix unsigned_text }
    base::op { Act Aspect BitOp BitUnit Comparison Deadline ExpireWhen Expiry ExpiryTime Op OpKind OpRef RenameStep
        Renaming SetAnswer SetReply When absolute }
    base::outcome { Outcome }
    base::reply { BUSY LATE ReplyKind ReplyRef ReplySink STOPPING TOO_LONG Wire }
    base::seen { Seen WatchedVersion }
    base::slot { PARTITIONS Partition SLOTS SLOTS_PER_PARTITION Slot }
    base::user { BadUser DEFAULT_USER Denied Right User }
    base::watch { Seen WatchedVersion }
    base::whole { FullValue Whole }
    client { Applied Client ClusterName Error ErrorKind Item Level Lifetime Options Request Result Set TIMEOUT_MAX Value
        Version blob causal keyspace scheduler }
    client::blob { Blob BlobHash TransferError UNSUPPORTED Upload }
    client::causal { Reply Sibling }
    client::keyspace { Keyspace Mode NewKeyspace }
    client::scheduler { Attempt Cancelled Hook HookEvent Job JobFilter JobState Missed NewHook NewJob NewRoute Page
        Response Retention Retry Route RouteTarget StoredJob parse_rfc3339 target }
    cluster { forget gossip hints leave link membership outbox partition_set placement plan pubsub quorum_read ring
        safety settle slots survey sync tally view watermark }
    cluster::forget { Absences may_forget }
    cluster::gossip { BadTiming Effect Gossip GossipConfig MEMBERS_MAX Member MemberState NamedSeed Refusal SEEDS_MAX
        SeedWatch Timing }
    cluster::hints { DroppedHints GivenUp Hint Hints Page }
    cluster::leave { LeaveError Stays has_heir has_successor may_give_up_share may_leave waits_for }
    cluster::link { Finding Link LinkHealth Moment begins_until }
    cluster::membership { ADDRESS_BYTES_MAX Changes EPOCH_MAX Held MEMBERS_MAX Member MemberState Membership
        REPLICATE_TO_ALL REVISION_MAX Refused TOMBSTONES_MAX ZONE_BYTES_MAX }
    cluster::outbox { Lost Outbox Posted Ticket }
    cluster::partition_set { PARTITION_SET_BYTES PartitionSet }
    cluster::placement { TOKENS_MAX point token }
    cluster::plan { Change Load Moves Plan PlanError Share Sizes Unplanned between pending ring_after }
    cluster::pubsub { AdvertisedSubscriptions Change INTEREST_BYTES_MAX INTEREST_NAMES_MAX Interest Ledger Mailbag Name
        Parcel Publications PublishQueue QueuedMessage Roster SubscriptionTable }
    cluster::quorum_read { KeyRead Subject Verdict }
    cluster::ring { Ring RingMember }
    cluster::safety { Own not_safe_to_stop }
    cluster::settle { Difference News RepairRules SETTLE_EVERY_MS Standing UnsharedWrites Watermarks mine others
        quorum_up_to route up_to }
    cluster::slots { RANGE_MEMBERS_MAX SlotRange evened introduced led_by ranges }
    cluster::survey { KeyRead Subject Verdict }
    cluster::sync { Compared Moving PARTITIONS_PER_SESSION Planner REST_MS_MIN SessionEnd Step }
    cluster::tally { Progress Tally }
    cluster::view { Cartographer Liveness LivenessReport Peer PeerIx Peers Required Route Sighting View ViewBuilder }
    cluster::watermark { Difference News RepairRules SETTLE_EVERY_MS Standing UnsharedWrites Watermarks mine others
        quorum_up_to route up_to }
    config { ADMIN_PORT_OFFSET AdminPort Advertise CONNECTIONS_DEFAULT Config ConfigError FAILURE_MS Fsync HEARTBEAT_MS
        LogFormat MEMORY_BYTES_PER_THREAD_MIN Memcached ReadFrom Replication SEEDS_MAX Services Settings
        TOKENS_PER_MEMBER_MAX VALUE_BYTES_LEAST quantity redact secrets }
    config::quantity { parse_duration parse_duration_or_ms parse_size }
    config::redact { NOT_A_URL address message }
    config::secrets { BOM Guarding Passwords Secret Secrets SecurityConfig TlsTexts UserSettings }
    disk { ColdStore Directory Disk FileSystem Medium OpenError OsFileSystem OsMedium PersistCallback PersistError
        Sink Status Terms Then Unkept WriterConfig }
    net { Connector Handover Listener Net PlainListener SocketFile Stream Udp Way client descriptors end_stalled greet
        handshake listen_unix public_tls tls write }
    net::client { Client ClientError }
    net::descriptors { TooFew clients divide raise }
    net::greet { HandshakeFailure NoWelcome greet handshake }
    net::handshake { HandshakeFailure NoWelcome greet handshake }
    net::public_tls { HostTls }
    net::tls { BadTls Dials MEMBER Tls TlsClientConfig USER is_for name_of }
    net::write { write_chunks write_chunks_noting }
    options { OptionsError command dev from_args from_process from_process_with_warnings parse_redacted secrets text
        unknown_variables }
    options::dev { DevFlags }
    options::secrets { login pattern_warning read read_tls readable_by_all warnings }
    options::text { BINARY BOM Text hint read }
    protocol { access backup base64 blob_request causal commands datagram dump export history item journal memcached
        native rdb request resp }
    protocol::access { NOAUTH NOAUTH_HELLO TOO_MANY WRONGPASS command item key request rules text }
    protocol::backup { Page Record Request Section Shard ShardTask blob_record keyspace_key }
    protocol::base64 { decode decode_lenient decode_what_is encode }
    protocol::blob_request { Blob Request }
    protocol::causal { Reply Request SIBLINGS_MAX Sibling }
    protocol::commands { COMMANDS Command Context Keys ParseError Parsed introspect lookup lookup_full parse unsupported
        }
    protocol::commands::unsupported { alternative }
    protocol::datagram { Datagram HEADER_BYTES Kind OPEN_BYTES PAYLOAD_BYTES_MAX Refused SEAL_BYTES Stamp VERSION
        VERSION_SEALED decode encode }
    protocol::dump { DUMP_BYTES pack unpack }
    protocol::export { from_json metadata to_commands to_json type_name }
    protocol::history { BrokenChain Chain Data Hash Hex Operation PAGE_ENTRIES_MAX Position PublicKey Request
        Transaction Write }
    protocol::item { Answer Content Item read_shared }
    protocol::journal { BLOCK_HEAD_BYTES BadFile BlockHead Change FILE_HEAD_BYTES FORMAT FileHead Kind NodeRecord
        close_block open_block }
    protocol::memcached { Action Asked Command MEMCACHED_VERSION decode dress encode login stats }
    protocol::memcached::decode { Decoder }
    protocol::memcached::dress { Dress Meta ReplyFormat put_error put_line }
    protocol::memcached::encode { Dress Meta ReplyFormat put_error put_line }
    protocol::memcached::login { LoginInput Said take }
    protocol::memcached::stats { Stats StatsFacts }
    protocol::native { Answer Answered Ask AuthMessage CachedReply Counted Digests EntryFingerprints Forward Hello
        Holding Key Message Misdirected Nonce OTHER_CLUSTER PREFACE Page PartitionDigest PeerHello PrintsOf Proof
        Proving Published QuorumReadKey QuorumWriteMeta RangeDigests RecordRef Refusal Replies Roots Routes SUM_BYTES
        Scope SubscriptionUpdate SumsOf Surveyed VERSION Wanted Welcome apart assembly decode_payload divergent_indices
        encode_payload frame roots shortened }
    protocol::native::assembly { Assembly }
    protocol::native::frame { Call FrameError LENGTH_BYTES OP_BYTES_BESIDES OP_OVERHEAD_BYTES answered_id cut decode
        decode_record encode encode_record lend replicate share to_bytes try_to_bytes }
    protocol::rdb { Error Key Reader Record Value decode_dump has_signature }
    protocol::request { ClusterOp Gather LcsAsk LcsOptions LcsOutput LcsWant MultiKeyCommand Request Several }
    protocol::resp { Args command control decode encode info inline login number read session settings slowlog
        subscriptions topology transaction value }
    protocol::resp::command { COMMANDS Command Context Keys ParseError Parsed introspect lookup lookup_full parse
        unsupported }
    protocol::resp::command::unsupported { alternative }
    protocol::resp::control { ClientFilter ClientKind KillFilter Pause Replies }
    protocol::resp::decode { Decoder ProtocolError }
    protocol::resp::encode { ReplyBuf }
    protocol::resp::info { InfoFacts Sections render }
    protocol::resp::inline { UnbalancedQuotes split }
    protocol::resp::login { Barred Login Unauthorized }
    protocol::resp::number { cursor float integer }
    protocol::resp::read { DEPTH_MAX ReplyError ReplyReader }
    protocol::resp::session { Facts Hello Outcome REDIS_VERSION Session SessionCommand }
    protocol::resp::settings { Change changes matching }
    protocol::resp::slowlog { CapturedArgs SLOWLOG_LEN_MAX SLOWLOG_SHOWN_DEFAULT SlowAsk SlowEntry SlowLog
        SlowLogCommand Told newest }
    protocol::resp::subscriptions { PubSubCommand Pushed Subscriptions }
    protocol::resp::topology { ClusterAsk ClusterQuery Health Link Node Range Topology links }
    protocol::resp::transaction { Queued ReadyTransaction Taken Transaction TransactionCommand }
    protocol::resp::value { Value }
    storage { Aim Applied Cooled DEPTH_MAX Differing FingerprintPage ImageBlock Job KeyLocation KeyPage KeyspaceEvent
        Lcs Leased Leases Match Notice OPS_AHEAD OffloadedValue PREFETCH_BATCH PartitionDigest Printed RANGES_MAX
        RangeDigests Ranges RecentRequests ShardImage Store StoreConfig Stuck Sums TickResult Turn Unmatched Walk
        combine is_blind pair position release_large_by stamps_below version_limit }
    telemetry { TelemetryError flush init say write_line }
}

methods! {
    access::budget::Budget { take }
    access::greeting::Handshake { new }
    access::keys::ClusterKey { gossip id is_proven prove }
    access::keys::ClusterKeys { find first given knows new }
    access::seal::Seals { new open seal }
    access::throttle::Throttle { failed is_free reserve_attempt turn }
    access::users::Credentials { name new token }
    access::users::Users { all inherit_from new succeed verify }
    actors::admission::Admission { admit bytes new ops }
    actors::admission::Budget { is_overdrawn is_used_up new }
    actors::admission::Share { FREE_BYTES hold is_counted of }
    actors::blobs::Blobs { abort begin delete finish list offset read stat }
    actors::clock::Clock { both check_requested doubt doubted monotonic move_by moved_ms os request_check starting_at
        unix_ms unix_us uptime wall_ahead_ms }
    actors::connection::ConnectionTracker { new }
    actors::connection::Connections { new }
    actors::gossip::GossipActor { new }
    actors::guard::Authenticator { asks_clients audit_action audit_refusal change keys log_in new note_action
        note_refusal requires_login users }
    actors::guard::LoginError { counter }
    actors::handles::Handles { admin ask blobs clients kill_clients note report }
    actors::identity::Identity { client_authenticator client_guard connector dial pass way }
    actors::latency::Histogram { count merge record since upper_us }
    actors::live::RuntimeSettings { baseline client_timeout_ms eviction evicts memory_bytes_max new shown slower_than
        slowlog_len }
    actors::local::Local { await_replicas count digests flush hand_off hand_over keys peek random_key roots scan
        shard_of sizes store_of }
    actors::node::Node { stop }
    actors::pubsub::Broker { new }
    actors::pubsub::Feed { inbox new next try_next }
    actors::repair::SyncActor { new }
    actors::replication::Committed { is_met }
    actors::replication::Replication { new }
    actors::report::Report { info not_live not_ready not_safe_to_stop state }
    actors::ring::RingActor { new }
    actors::router::Router { new }
    actors::router::RouterHandle { answer coordinate }
    actors::store::Record { key }
    actors::store::StoreActor { keeping new with_disk }
    base::bitfield::Field { end_bytes is_width writes }
    base::channel::Kind { ALL }
    base::counters::Counter { ALL metric }
    base::counters::Counters { add count inc merge since }
    base::entry::Entry { as_of as_ref }
    base::entry::EntryRef { as_of merge_order merge_order_at to_entry }
    base::eviction::Eviction { changed_to evicts has_order named redis_name redis_named }
    base::full_value::FullValue { from_bytes to_bytes }
    base::hlc::Hlc { new next observe origin stamp }
    base::id::NodeId { as_str cluster_id origin }
    base::id::Zone { as_str }
    base::item::ItemOpKind { reads writes }
    base::item::ItemOptions { alone append_to split }
    base::marks::ItemMetadata { of }
    base::notify::Classes { ALL BY_EVENT BY_KEY EVICTED EXPIRED GENERIC MISS NEW NONE STRING effective has intersects
        meets parse without }
    base::op::Op { new }
    base::op::OpKind { reads repeats_safely writes }
    base::outcome::Outcome { has_changed new }
    base::reply::ReplyRef { kind }
    base::seen::WatchedVersion { from_text is_unchanged new still to_text version }
    base::slot::Partition { all first_slot index of }
    base::slot::Slot { of partition }
    base::user::User { has has_all_of is_revoked name needs needs_all_keys new prefixes revoke right }
    client::Client { begin_upload cancel_job causal close create_keyspace databases delete_blob delete_hook delete_route
        drop_keyspace dump_items get_hook get_job get_route json_request keyspaces list_blobs list_hooks list_jobs
        list_routes members pipeline put_hook put_job put_jobs put_route read_blob retry_job scan_databases
        scan_replicas stat_blob status time }
    client::ClusterName { as_str fingerprint }
    client::Error { applied is_client_timeout is_immutable kind }
    client::Level { required }
    client::Options { cluster_name connections_per_node consistency in_flight_bytes_max in_flight_max timeout tls }
    client::Set { consistency if_absent if_present if_version keep_ttl timeout ttl }
    client::Value { OK bulk encode kind simple }
    client::Version { ZERO cas_unique earliest_at to_text unix_ms }
    client::causal::Reply { decode }
    client::keyspace::NewKeyspace { consistency database evict history immutable new shards signers }
    client::scheduler::JobFilter { limit since state until }
    client::scheduler::NewHook { events new transient }
    client::scheduler::NewJob { after at cron id missed }
    client::scheduler::NewRoute { attempts backoff concurrency exec header http keep_dead keep_done publish secret
        timeout }
    cluster::forget::Absences { forget is_long look record_liveness sighted tick }
    cluster::gossip::Gossip { address answered connected faults introduce leave local_digest member members new
        next_deadline next_effect receive seeds suspect_hint tick }
    cluster::gossip::SeedWatch { alone learned line look to_ask }
    cluster::gossip::Timing { derive }
    cluster::hints::Hints { are_kept bytes counters expire finish_page forget new note page page_over pending
        pending_for store targets }
    cluster::link::Link { awaits check close dial excuse is_current is_linked is_open is_stalled lives look may_dial
        opened opened_at record_activity resume_after_pause their_ms }
    cluster::membership::Changes { is_empty }
    cluster::membership::Member { held_before held_now is_tombstone lost new validate }
    cluster::membership::Membership { digest epoch forget iter join joined leave left member merge present set_held
        superseded validate }
    cluster::outbox::Outbox { acknowledged begin_batch bytes is_acknowledged_to is_awaited is_ripe is_waiting
        last_sealed lose_all mark_diverged new post should_flush take_diverged would_overflow }
    cluster::partition_set::PartitionSet { EMPTY FULL contains count difference from_bytes insert intersection is_empty
        iter remove to_bytes union }
    cluster::plan::Share { apply }
    cluster::plan::Sizes { new }
    cluster::pubsub::AdvertisedSubscriptions { answered classes known peers }
    cluster::pubsub::Interest { classes take wants }
    cluster::pubsub::PublishQueue { answered give_up next post }
    cluster::pubsub::QueuedMessage { bytes }
    cluster::quorum_read::KeyRead { behind_newest declines heard holds is_lost is_retryable knows_since lacks may_pass
        new newer newest newest_version ours progress remembers verdicts version_of }
    cluster::ring::Ring { build copies copies_moved_to epoch members owners replicas }
    cluster::settle::RepairRules { compared_above difference discards peer_horizon }
    cluster::settle::UnsharedWrites { contains }
    cluster::settle::Watermarks { compared_above difference vouched }
    cluster::sync::Compared { add }
    cluster::sync::Planner { choose compared diverged foreign held is_level lapses last_round moving new returning
        session_over set_keeps steps syncing uneven view_changed visited with_rounds }
    cluster::tally::Tally { acknowledge fail new progress }
    cluster::view::Required { one_of }
    cluster::view::Route { after_losses holders_required replicas required }
    cluster::view::View { claimed claims_of_before find held_by is_alive is_first is_replicated is_sovereign
        is_standalone marks may_answer my_state others owned peer peers reaches_all route serves under_replicated }
    cluster::view::ViewBuilder { build draw new }
    config::Config { is_exposed new on_port refuses_large_values }
    config::Fsync { name on_disk }
    config::Replication { copies }
    config::Services { allow_webhooks command }
    config::Settings { NAMES given over }
    config::secrets::Passwords { all }
    config::secrets::Secret { reveal }
    config::secrets::Secrets { are_any ask_clients requires_auth requires_client_auth }
    disk::ColdStore { catch_up delete fetch is_failed is_in keeps_up leave open page persist when_caught_up }
    disk::Directory { begin bytes lacks_cold open }
    disk::Disk { close is_failed picture portray post remember save_node_record snapshot status sync write_snapshot_page
        }
    disk::OsFileSystem { take }
    net::Connector { connect connect_by_name }
    net::Handover { take_over }
    net::Listener { accept address }
    net::Net { connect listen resolve_for udp }
    net::SocketFile { remove }
    net::Stream { hand_over local_address peer_address peer_certificate shown }
    net::Udp { address receive send }
    net::client::Client { taking_at_most with_frame_limit }
    net::public_tls::HostTls { new secure }
    net::tls::Tls { accept change client_config dials fits for_http is_mutual new }
    net::tls::TlsClientConfig { new secure }
    options::OptionsError { report }
    options::text::Text { head into_reader }
    protocol::backup::Page { from_json }
    protocol::backup::Request { encode }
    protocol::backup::Section { of }
    protocol::backup::Shard { from_key key }
    protocol::blob_request::Request { encode }
    protocol::causal::Request { op }
    protocol::commands::Command { has_flag has_movable_keys is_audited is_for_admins is_noted key_indices subcommand
        takes writes }
    protocol::commands::ParseError { reply }
    protocol::history::Chain { draft statement verify }
    protocol::history::Operation { name }
    protocol::history::Write { draft }
    protocol::item::Content { bytes into_bytes }
    protocol::journal::BlockHead { decode is_sound is_valid }
    protocol::journal::Change { encode partition take }
    protocol::journal::FileHead { GAP decode encode encode_with of }
    protocol::memcached::Command { is_too_large ops writes }
    protocol::memcached::decode::Decoder { decode is_between_commands is_idle new }
    protocol::memcached::dress::ReplyFormat { put }
    protocol::memcached::stats::Stats { render }
    protocol::native::QuorumWriteMeta { link }
    protocol::native::assembly::Assembly { cut held_bytes new read_target }
    protocol::native::frame::Call { ask begins_until begun_before bytes forward frame relay }
    protocol::request::MultiKeyCommand { keys }
    protocol::request::Request { ops partition }
    protocol::resp::control::KillFilter { fits }
    protocol::resp::decode::Decoder { decode distrust held_bytes is_idle new read_target set_unauthenticated }
    protocol::resp::decode::ProtocolError { reply }
    protocol::resp::encode::ReplyBuf { answer append append_all clear close copied_bytes element elements held_bytes
        is_in_doubt is_one_piece kind new open_array push_encoded push_error push_null_array push_value replies set_wire
        slices slices_len wire with_room write write_shared }
    protocol::resp::info::Sections { named }
    protocol::resp::login::Login { auth_expired authenticate bars check_access forget is_stranger log_out may_know name
        needs_auth outstays user }
    protocol::resp::read::ReplyReader { new next }
    protocol::resp::session::Session { address auth_expired client execute fits id is_restricted is_subscribed kind
        last_active level line listens log_in login new note note_queued note_subscribed outstays refuses replies
        set_wire_and_level skipped speak wire }
    protocol::resp::session::SessionCommand { credentials unmutes }
    protocol::resp::slowlog::CapturedArgs { of }
    protocol::resp::slowlog::SlowLog { clear entries note }
    protocol::resp::subscriptions::PubSubCommand { is_heard replies_with_push }
    protocol::resp::subscriptions::Pushed { bytes put }
    protocol::resp::subscriptions::Subscriptions { counts held_bytes known new_names news subscribe unsubscribe }
    protocol::resp::topology::Topology { failure_reports find info nodes replicas shards slots }
    protocol::resp::transaction::ReadyTransaction { check_atomic_size conditions fits_one_go partition }
    protocol::resp::transaction::Transaction { count discard held_bytes is_open mark_aborted may_watch open queue queued
        reset spoil take unwatch watch writes }
    storage::Lcs { bytes fill new table_bytes trace }
    storage::Leases { acquire admits ask covers is_anothers is_held_by_other known_since new record_write taken }
    storage::Match { bytes }
    storage::Ranges { depth new numbers }
    storage::RecentRequests { bytes forgotten recall remember tick turn }
    storage::ShardImage { add blocks key_count new }
    storage::Store { advance_all_watermarks advance_watermark apply apply_floor apply_flush ballot begin_replay chill
        clear_register cool counters discard drop_partition enable_journal entry_at evict_missing evicted fingerprints
        first_place fitting floor flush flush_version gc_watermark guard has_cold horizon is_cold is_empty is_filled
        is_unsettled keep_journal keys lapse len len_of let_go load_value lose mark_stale memory_bytes new next_stamp
        offload origin outlive partition_digest partitions peek peek_owned portray prints purge_stale raise_horizon
        raise_write_fence range_digests replay reset_watermark restore scan set_budget set_event_classes
        set_eviction_tombstones set_noticed set_replicated settle settle_all settled size_of snapshot_page
        snapshot_start stamps_above sums supersedes take_events take_journal take_notices take_skip tick tombstones turn
        unload_value unmatched unsettle unsettled value_bytes version warm with_deadline }
    storage::Walk { compared listed new next_job }
}

// New in 0.3.0.
items! {
    base::limits { ADDRESS_BYTES_MAX MEMBERS_MAX TOMBSTONES_MAX }
    commands { COMMANDS Command Context Keys ParseError Parsed access introspect lookup lookup_full parse request
        session unsupported }
    commands::access { NOAUTH NOAUTH_HELLO TOO_MANY WRONGPASS command item key request rules text }
    commands::request { ClusterOp Gather LcsOptions LcsOutput MultiKeyCommand Request }
    commands::session { Facts Hello Outcome REDIS_VERSION Session SessionCommand control info login settings slowlog
        subscriptions topology transaction }
    commands::session::control { ClientFilter ClientKind KillFilter Pause Replies }
    commands::session::info { InfoFacts Sections render }
    commands::session::login { Login Unauthorized }
    commands::session::settings { Change changes matching }
    commands::session::slowlog { CapturedArgs SLOWLOG_LEN_MAX SLOWLOG_SHOWN_DEFAULT SlowEntry SlowLog SlowLogCommand
        newest }
    commands::session::subscriptions { PubSubCommand Pushed Subscriptions }
    commands::session::topology { ClusterQuery Health Link Node Range Topology links }
    commands::session::transaction { Queued ReadyTransaction Transaction TransactionCommand }
    commands::unsupported { alternative }
    config { PipelineOrder }
    config::quantity { DURATION_SYNTAX }
    options::dev { DevCommand }
    protocol::backup { CatalogRequest ReadPart is_catalog }
    protocol::commands { access request session }
    protocol::commands::access { NOAUTH NOAUTH_HELLO TOO_MANY WRONGPASS command item key request rules text }
    protocol::commands::request { ClusterOp Gather LcsOptions LcsOutput MultiKeyCommand Request }
    protocol::commands::session { Facts Hello Outcome REDIS_VERSION Session SessionCommand control info login settings
        slowlog subscriptions topology transaction }
    protocol::commands::session::control { ClientFilter ClientKind KillFilter Pause Replies }
    protocol::commands::session::info { InfoFacts Sections render }
    protocol::commands::session::login { Login Unauthorized }
    protocol::commands::session::settings { Change changes matching }
    protocol::commands::session::slowlog { CapturedArgs SLOWLOG_LEN_MAX SLOWLOG_SHOWN_DEFAULT SlowEntry SlowLog
        SlowLogCommand newest }
    protocol::commands::session::subscriptions { PubSubCommand Pushed Subscriptions }
    protocol::commands::session::topology { ClusterQuery Health Link Node Range Topology links }
    protocol::commands::session::transaction { Queued ReadyTransaction Transaction TransactionCommand }
    protocol::dump { WHOLE_BYTES_MAX is_last_part }
    protocol::rdb { Target Writer Written }
    protocol::resp::command { access request session }
    protocol::resp::command::access { NOAUTH NOAUTH_HELLO TOO_MANY WRONGPASS command item key request rules text }
    protocol::resp::command::request { ClusterOp Gather LcsOptions LcsOutput MultiKeyCommand Request }
    protocol::resp::command::session { Facts Hello Outcome REDIS_VERSION Session SessionCommand control info login
        settings slowlog subscriptions topology transaction }
    protocol::resp::command::session::control { ClientFilter ClientKind KillFilter Pause Replies }
    protocol::resp::command::session::info { InfoFacts Sections render }
    protocol::resp::command::session::login { Login Unauthorized }
    protocol::resp::command::session::settings { Change changes matching }
    protocol::resp::command::session::slowlog { CapturedArgs SLOWLOG_LEN_MAX SLOWLOG_SHOWN_DEFAULT SlowEntry SlowLog
        SlowLogCommand newest }
    protocol::resp::command::session::subscriptions { PubSubCommand Pushed Subscriptions }
    protocol::resp::command::session::topology { ClusterQuery Health Link Node Range Topology links }
    protocol::resp::command::session::transaction { Queued ReadyTransaction Transaction TransactionCommand }
    protocol::resp::session { control info login settings slowlog subscriptions topology transaction }
    protocol::resp::session::control { ClientFilter ClientKind KillFilter Pause Replies }
    protocol::resp::session::info { InfoFacts Sections render }
    protocol::resp::session::login { Login Unauthorized }
    protocol::resp::session::settings { Change changes matching }
    protocol::resp::session::slowlog { CapturedArgs SLOWLOG_LEN_MAX SLOWLOG_SHOWN_DEFAULT SlowEntry SlowLog
        SlowLogCommand newest }
    protocol::resp::session::subscriptions { PubSubCommand Pushed Subscriptions }
    protocol::resp::session::topology { ClusterQuery Health Link Node Range Topology links }
    protocol::resp::session::transaction { Queued ReadyTransaction Transaction TransactionCommand }
}

methods! {
    actors::node::Node { sentinel_address }
    client::keyspace::NewKeyspace { convert }
    config::Services { eviction }
    protocol::backup::CatalogRequest { encode }
    protocol::backup::ReadPart { advance encode first }
}

// New in 0.4.0.
items! {
    actors::node { cli_program }
    commands { canonical_rules }
    options::secrets { password previous_password }
    protocol::commands { canonical_rules }
    protocol::export { needs_format_6 }
    protocol::resp::command { canonical_rules }
}

methods! {
    actors::node::Node { replica_address }
    actors::runtime::auth::Authenticator { change_with_previous }
    actors::runtime::clock::Clock { step_system_clock }
    config::Services { mode }
    net::tls::Tls { expiry_warning }
    protocol::backup::CatalogRequest { without_users write_users }
    protocol::journal::FileHead { encode_with_format_6 }
    storage::ShardImage { take_part values }
}

// New in 0.5.0.
items! {
    actors { offline }
    actors::offline { BackupPart StoredData }
    actors::store { enable_eager_purging }
    config { StrongReads split_s3_url }
    protocol::dump { CollectionPart split }
}

methods! {
    actors::node::Node { must_restart refusal }
    actors::offline::StoredData { allows_backup back_up damage losses notes omissions read repair summary }
    actors::runtime::clock::Clock { slow_lease_clock }
    protocol::dump::CollectionPart { to_block type_name }
    storage::ShardImage { passing_parts take_collection_part }
}

// The methods of 0.3.0 to 0.5.0 that need type arguments.
const _: () = {
    use trellis::protocol::rdb::{Reader, Writer};
    type Source = Reader<&'static [u8]>;
    type Sink = Writer<Vec<u8>>;
    let _ = || {
        let _ = trellis::client::Error::unexpected(());
        let _ = (Source::is_aof_base, Source::take_libraries);
        let _ = (Sink::collection, Sink::finish, Sink::library, Sink::new, Sink::omitted_producers, Sink::string);
        let _ = Sink::collection_part;
    };
};

// `cargo clippy --all-targets --all-features` checks these.
#[cfg(feature = "sim")]
items! {
    actors::node { Delivered start_simulated start_with_receiver }
    actors::store { PeekWhole }
    base::plant { ExtraBug InjectedBug Plant }
    disk { SavedDisk SimulatedDisks }
    net { lose_datagrams }
}

#[cfg(feature = "sim")]
methods! {
    base::plant::ExtraBug { ALL enable }
    base::plant::InjectedBug { ALL enable is_enabled is_sown sow }
    disk::SimulatedDisks { chunks cut_power erase fail_raft_sync files fill free mount read restore save write }
}
