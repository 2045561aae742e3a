//! Maps keys to hash slots and partitions.

use serde::{Deserialize, Serialize};

/// Slots of the Redis Cluster key space.
pub const SLOTS: u16 = 16384;
/// Partitions: the unit of placement, storage, repair and transfer.
pub const PARTITIONS: u16 = 1024;
/// Consecutive slots in one partition.
pub const SLOTS_PER_PARTITION: u16 = SLOTS / PARTITIONS;

/// CRC16 of the key or of its hash tag, modulo [`SLOTS`], as in Redis Cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Slot(pub u16);

/// Sixteen consecutive slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Partition(pub u16);

impl Slot {
    /// The slot of `key`.
    pub fn of(key: &[u8]) -> Self {
        super::system_key::slot(key).unwrap_or_else(|| Self(crc16(hash_tag(super::database::split(key).1)) % SLOTS))
    }

    /// The partition this slot belongs to.
    pub fn partition(self) -> Partition {
        Partition(self.0 / SLOTS_PER_PARTITION)
    }
}

impl Partition {
    /// The partition of `key`.
    pub fn of(key: &[u8]) -> Self {
        Slot::of(key).partition()
    }

    /// As an index below [`PARTITIONS`].
    pub fn index(self) -> usize {
        usize::from(self.0)
    }

    /// Every partition in order.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..PARTITIONS).map(Self)
    }

    /// Its first slot.
    pub fn first_slot(self) -> Slot {
        Slot(self.0 * SLOTS_PER_PARTITION)
    }
}

/// Returns the bytes between the first `{` and the next `}` if non-empty, otherwise the whole key (Redis Cluster
/// specification, "Hash tags").
pub(crate) fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = may_have_tag(key).then(|| memchr::memchr(b'{', key)).flatten() else { return key };
    let rest = &key[open + 1..];
    match memchr::memchr(b'}', rest) {
        Some(0) | None => key,
        Some(close) => &rest[..close],
    }
}

/// Returns false for a key of usual length without a `{`. For such keys, this is faster than a call of `memchr`.
#[inline]
fn may_have_tag(key: &[u8]) -> bool {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let has_brace = |word: &[u8; 8]| {
        // A brace becomes a zero byte, and only a zero byte can start a borrow.
        let word = u64::from_ne_bytes(*word) ^ (ONES * u64::from(b'{'));
        word.wrapping_sub(ONES) & !word & (ONES << 7) != 0
    };
    key.len() > 48 || key.last_chunk().is_none_or(has_brace) || key.as_chunks().0.iter().any(has_brace)
}

/// Bytes per step. Their table lookups are independent.
const SLICE: usize = 8;

/// CRC16/XMODEM, polynomial 0x1021, eight bytes a step (Kounavis and Berry, "Novel Table Lookup-Based Algorithms for
/// High-Performance CRC Generation", 2008).
fn crc16(bytes: &[u8]) -> u16 {
    // The initial value is zero, so a short first slice needs no padding.
    let (head, slices) = bytes.as_rchunks::<SLICE>();
    let mut crc = head.iter().rev().zip(&CRC16).fold(0, |crc, (byte, row)| crc ^ row[usize::from(*byte)]);
    for slice in slices {
        let [high, low] = crc.to_be_bytes();
        let first = CRC16[7][usize::from(slice[0] ^ high)] ^ CRC16[6][usize::from(slice[1] ^ low)];
        crc = (2..SLICE).fold(first, |crc, n| crc ^ CRC16[SLICE - 1 - n][usize::from(slice[n])]);
    }
    crc
}

/// Lookup tables. Row `n` is for a byte followed by `n` more in its slice.
static CRC16: [[u16; 256]; SLICE] = {
    let mut table = [[0u16; 256]; SLICE];
    let mut i = 0;
    while i < 256 {
        let mut crc = (i as u16) << 8;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 0x8000 != 0 { (crc << 1) ^ 0x1021 } else { crc << 1 };
            bit += 1;
        }
        table[0][i] = crc;
        i += 1;
    }
    let mut row = 1;
    while row < SLICE {
        let mut i = 0;
        while i < 256 {
            let before = table[row - 1][i];
            table[row][i] = (before << 8) ^ table[0][(before >> 8) as usize];
            i += 1;
        }
        row += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_found_at_any_position() {
        for len in 3..60 {
            let plain = vec![b'z'; len];
            assert_eq!(hash_tag(&plain), plain);
            for at in 0..len - 2 {
                let mut key = plain.clone();
                key[at..at + 3].copy_from_slice(b"{t}");
                assert_eq!(hash_tag(&key), b"t", "{at} of {len}");
            }
        }
    }

    #[test]
    fn slots_are_those_of_redis_cluster() {
        assert_eq!(crc16(b"123456789"), 0x31C3);
        // CLUSTER KEYSLOT of redis-server 7.0.
        assert_eq!(Slot::of(b"foo").0, 12182);
        assert_eq!(Slot::of(b"somekey").0, 11058);
        assert_eq!(Slot::of(b"").0, 0);
    }

    #[test]
    fn crc_matches_the_bitwise_reference() {
        let bit_by_bit = |bytes: &[u8]| {
            bytes.iter().fold(0u16, |crc, byte| {
                (0..8).fold(crc ^ u16::from(*byte) << 8, |crc, _| crc << 1 ^ if crc >> 15 == 1 { 0x1021 } else { 0 })
            })
        };
        let bytes: Vec<u8> = (0..64u8).map(|n| n.wrapping_mul(97).wrapping_add(31)).collect();
        for len in 0..bytes.len() {
            assert_eq!(crc16(&bytes[..len]), bit_by_bit(&bytes[..len]), "{len}");
        }
    }

    #[test]
    fn a_hash_tag_alone_decides_the_slot() {
        assert_eq!(Slot::of(b"{user1}.name"), Slot::of(b"user1"));
        assert_eq!(Slot::of(b"a{user1}b{user2}"), Slot::of(b"user1"));
        assert_eq!(Slot::of(b"foo{{bar}}zap"), Slot::of(b"{bar"));
        assert_ne!(Slot::of(b"foo{}{bar}"), Slot::of(b"bar"));
        assert_ne!(Slot::of(b"foo{bar"), Slot::of(b"bar"));
    }

    #[test]
    fn every_slot_has_one_partition() {
        for p in Partition::all() {
            assert_eq!(p.first_slot().partition(), p);
        }
        assert_eq!(Slot(SLOTS - 1).partition(), Partition(PARTITIONS - 1));
    }
}
