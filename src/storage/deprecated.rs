//! Paths and method names of earlier releases. Each module here is re-exported by the one that it is named after.

use bytes::Bytes;

use super::{
    Applied, FingerprintPage, KeyLocation, KeyspaceEvent, Leased, Leases, OffloadedValue, PREFETCH_BATCH, RangeDigests,
    Ranges, RecentRequests, Store, TickResult,
};
use crate::base::hlc::{UnixMs, Version};
use crate::base::notify::Classes;
use crate::base::slot::Partition;
use crate::protocol::native::Scope;

pub(super) mod root {
    pub use crate::storage::{
        FingerprintPage as Printed, KeyLocation as Aim, KeyspaceEvent as Notice, OffloadedValue as Cooled,
        PREFETCH_BATCH as OPS_AHEAD, RangeDigests as Sums, TickResult as Turn, version_limit as stamps_below,
    };
}

renamed_methods! {
    Store {
        floor = flush_version(self: &Self, partition: Partition) -> Version;
        apply_floor = apply_flush(self: &mut Self, partition: Partition, floor: Version, now: UnixMs) -> Applied;
        turn = tick(self: &mut Self, now: UnixMs) -> TickResult;
        cool = offload(self: &mut Self, can_offload: bool) -> Vec<OffloadedValue>;
        warm = load_value(self: &mut Self, key: &[u8], version: Version, value: &Bytes) -> bool;
        chill = unload_value(self: &mut Self, key: &[u8], version: Version, may_stay: bool);
        lose = evict_missing(self: &mut Self, key: &[u8], version: Version);
        sums = range_digests(
            self: &mut Self, partition: Partition, scope: Scope, ranges: &Ranges, now: UnixMs
        ) -> RangeDigests;
        prints = fingerprints(
            self: &Self, partition: Partition, scope: Scope, ranges: &Ranges, from: u64, now: UnixMs
        ) -> FingerprintPage;
        set_noticed = set_event_classes(self: &mut Self, enabled: Classes);
        take_notices = take_events(self: &mut Self) -> Vec<KeyspaceEvent>;
        let_go = clear_register(self: &mut Self);
        keep_journal = enable_journal(self: &mut Self);
        portray = snapshot_page(self: &Self, from: (Partition, u64), out: &mut Vec<u8>) -> Option<(Partition, u64)>;
        first_place = snapshot_start(self: &Self) -> (Partition, u64);
        aim<'a, 'k> = prefetch_keys(
            self: &Self, keys: impl Iterator<Item = &'k Bytes> + Clone, buffer: &'a mut [KeyLocation; PREFETCH_BATCH]
        ) -> &'a [KeyLocation];
        settle = advance_watermark(self: &mut Self, partition: Partition, up_to: Version, now: UnixMs);
        settle_all = advance_all_watermarks(self: &mut Self, now: UnixMs);
        guard = raise_write_fence(self: &mut Self, partition: Partition, up_to: Version);
        lapse = mark_stale(self: &mut Self, partition: Partition, now: UnixMs);
        unsettle = reset_watermark(self: &mut Self, partition: Partition);
        settled = gc_watermark(self: &Self, partition: Partition) -> Version;
        outlive = purge_stale(self: &mut Self, key: &[u8], ours: Version);
    }
    Leases {
        ask = acquire(self: &mut Self, key: &[u8], ballot: Version, now: UnixMs) -> Result<(), Leased>;
        taken = record_write(self: &mut Self, key: &[u8], base: Version, version: Version);
        is_anothers = is_held_by_other(self: &Self, key: &[u8], origin: u32, now: UnixMs) -> bool;
    }
    RecentRequests {
        turn = tick(self: &mut Self, now: UnixMs);
    }
}
