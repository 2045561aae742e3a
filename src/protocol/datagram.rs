//! The envelope around every gossip datagram. It identifies the cluster before the payload is parsed.
//!
//! ```text
//! offset  bytes  field
//!      0      3  magic "TRG"
//!      3      1  version, 1
//!      4      8  cluster fingerprint, little endian (`ClusterName::fingerprint`)
//!     12      1  kind: 0 packet, 1 announce, 2 challenge, 3 busy notice, 4 clock report
//!     13      8  digest of the sender's ring membership, little endian
//!     21      8  epoch of the sender's ring, little endian
//!     29      n  payload, n <= PAYLOAD_BYTES_MAX
//! ```
//!
//! The fingerprint separates clusters but does not authenticate. With a cluster key, everything after it is sealed
//! (version 2, see `access::seal`). [`SEAL_BYTES`] are reserved so that sealing does not reduce the payload limit.

use serde::{Deserialize, Serialize};

use super::native::encode_payload;
use crate::base::id::NodeId;
use crate::base::limits::DATAGRAM_BYTES_MAX;
use crate::base::wall::WallOffset;

const MAGIC: &[u8; 3] = b"TRG";
/// Version of a plaintext envelope.
pub const VERSION: u8 = 1;
/// Version of a sealed envelope, which must be decrypted before decoding.
pub const VERSION_SEALED: u8 = 2;
/// Length of the prefix that is never encrypted.
pub const OPEN_BYTES: usize = 12;
/// Bytes in front of the payload.
pub const HEADER_BYTES: usize = 29;
/// Bytes reserved for sealing, rounded up.
pub const SEAL_BYTES: usize = 48;
/// Longest payload.
pub const PAYLOAD_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - HEADER_BYTES - SEAL_BYTES;

/// The payload type. Append-only.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A packet of the SWIM protocol.
    Packet,
    /// A member announces itself to the node at an address.
    Announce,
    /// A liveness check that includes the sender's view of the recipient.
    Challenge,
}

impl Kind {
    fn byte(self) -> u8 {
        match self {
            Self::Packet => 0,
            Self::Announce => 1,
            Self::Challenge => 2,
        }
    }

    fn of(byte: u8) -> Option<Self> {
        match byte {
            0 => Some(Self::Packet),
            1 => Some(Self::Announce),
            2 => Some(Self::Challenge),
            _ => None,
        }
    }
}

/// Sender state included in every datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Stamp {
    /// Fingerprint of the cluster's name.
    pub cluster: u64,
    /// Digest of the sender's ring membership.
    pub digest: u64,
    /// Epoch of the sender's ring.
    pub epoch: u64,
}

/// A decoded envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Datagram<'a> {
    /// The sender's state. `cluster` matches the local cluster.
    pub stamp: Stamp,
    /// The payload type.
    pub kind: Kind,
    /// Up to [`PAYLOAD_BYTES_MAX`] unvalidated bytes.
    pub payload: &'a [u8],
}

/// Why a datagram was refused. Nothing was changed; do not retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The envelope is malformed.
    #[error("not a gossip datagram")]
    Garbage,
    /// An envelope of another protocol version.
    #[error("unsupported gossip version {0}, expected {VERSION}")]
    Version(u8),
    /// A node of another cluster.
    #[error("a datagram of another cluster")]
    Cluster,
}

/// Puts `payload` in an envelope.
///
/// # Panics
///
/// When the payload is longer than [`PAYLOAD_BYTES_MAX`].
pub fn encode(stamp: Stamp, kind: Kind, payload: &[u8]) -> Vec<u8> {
    assert!(payload.len() <= PAYLOAD_BYTES_MAX, "a payload of {} bytes does not fit a datagram", payload.len());
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
    bytes.extend_from_slice(MAGIC);
    bytes.push(VERSION);
    bytes.extend_from_slice(&stamp.cluster.to_le_bytes());
    bytes.push(kind.byte());
    bytes.extend_from_slice(&stamp.digest.to_le_bytes());
    bytes.extend_from_slice(&stamp.epoch.to_le_bytes());
    bytes.extend_from_slice(payload);
    bytes
}

/// The kind bytes of a [`BusyNotice`] and a [`ClockReport`]. The released type [`Kind`] cannot gain a variant.
const BUSY: u8 = 3;
const CLOCK: u8 = 4;

/// Tells a member that the sender is slow to answer but has not failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BusyNotice {
    /// Pings and Raft heartbeats are delayed.
    pub(crate) is_blocked: bool,
    /// Other requests may be waiting for a long one.
    pub(crate) has_long_request: bool,
}

impl BusyNotice {
    pub(crate) fn encode(self, cluster: u64, sender: &NodeId) -> Vec<u8> {
        encode_notice(cluster, BUSY, &encode_payload(&(sender, self)))
    }

    /// Returns `None` for any other datagram.
    pub(crate) fn decode(cluster: u64, bytes: &[u8]) -> Option<(NodeId, Self)> {
        postcard::from_bytes(notice_payload(cluster, BUSY, bytes)?).ok()
    }
}

/// The cluster's wall time. The greater of two settings wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct WallSetting {
    pub(crate) revision: u32,
    pub(crate) offset: WallOffset,
}

/// Tells a member the sender's wall time and system clock.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct ClockReport {
    pub(crate) setting: WallSetting,
    /// By how much the system clock is ahead of cluster time.
    pub(crate) system_ahead_ms: i64,
}

impl ClockReport {
    pub(crate) fn encode(self, cluster: u64, sender: &NodeId) -> Vec<u8> {
        encode_notice(cluster, CLOCK, &encode_payload(&(sender, self)))
    }

    /// Returns `None` for any other datagram.
    pub(crate) fn decode(cluster: u64, bytes: &[u8]) -> Option<(NodeId, Self)> {
        let (sender, report): (NodeId, Self) = postcard::from_bytes(notice_payload(cluster, CLOCK, bytes)?).ok()?;
        let is_plausible = |ms: i64| ms.unsigned_abs() < 1 << 48;
        (is_plausible(report.system_ahead_ms) && is_plausible(report.setting.offset.0)).then_some((sender, report))
    }
}

fn encode_notice(cluster: u64, kind: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = encode(Stamp { cluster, ..Stamp::default() }, Kind::Packet, payload);
    bytes[OPEN_BYTES] = kind;
    bytes
}

fn notice_payload(cluster: u64, kind: u8, bytes: &[u8]) -> Option<&[u8]> {
    let rest = bytes.strip_prefix(MAGIC)?.strip_prefix(&[VERSION])?.strip_prefix(&cluster.to_le_bytes())?;
    bytes.get(HEADER_BYTES..).filter(|_| rest.starts_with(&[kind]))
}

/// Opens an envelope addressed to `cluster`.
///
/// # Errors
///
/// [`Refused`]. A version or cluster mismatch is reported only if the preceding bytes are valid.
pub fn decode(cluster: u64, bytes: &[u8]) -> Result<Datagram<'_>, Refused> {
    let rest = bytes.strip_prefix(MAGIC).ok_or(Refused::Garbage)?;
    let (&version, rest) = rest.split_first().ok_or(Refused::Garbage)?;
    if version != VERSION {
        return Err(Refused::Version(version));
    }
    let (theirs, rest) = take_u64(rest)?;
    if theirs != cluster {
        return Err(Refused::Cluster);
    }
    let (&kind, rest) = rest.split_first().ok_or(Refused::Garbage)?;
    let kind = Kind::of(kind).ok_or(Refused::Garbage)?;
    let (digest, rest) = take_u64(rest)?;
    let (epoch, payload) = take_u64(rest)?;
    if payload.len() > PAYLOAD_BYTES_MAX {
        return Err(Refused::Garbage);
    }
    Ok(Datagram { stamp: Stamp { cluster, digest, epoch }, kind, payload })
}

fn take_u64(bytes: &[u8]) -> Result<(u64, &[u8]), Refused> {
    let (head, rest) = bytes.split_first_chunk().ok_or(Refused::Garbage)?;
    Ok((u64::from_le_bytes(*head), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::base::id::ClusterName;

    const STAMP: Stamp = Stamp { cluster: 0x0807_0605_0403_0201, digest: 0x18, epoch: 0x2827 };

    #[test]
    fn the_bytes_of_an_envelope_are_golden() {
        let golden: &[u8] = b"TRG\x01\x01\x02\x03\x04\x05\x06\x07\x08\x01\x18\0\0\0\0\0\0\0\x27\x28\0\0\0\0\0\0hi";
        assert_eq!(encode(STAMP, Kind::Announce, b"hi"), golden);
        let shown: Vec<String> = golden.iter().map(|byte| format!("{byte:02x}")).collect();
        assert!(
            include_str!("../../docs/internals/PROTOCOL.md").contains(&shown.join(" ")),
            "the document shows these bytes"
        );
        let opened = decode(STAMP.cluster, golden).unwrap();
        assert_eq!(opened, Datagram { stamp: STAMP, kind: Kind::Announce, payload: b"hi" });
        assert_eq!("trellis".parse::<ClusterName>().unwrap().fingerprint(), 5_597_111_145_929_733_197);
    }

    #[test]
    fn each_refusal_has_its_reason() {
        let good = encode(STAMP, Kind::Packet, b"");
        assert_eq!(good.len(), HEADER_BYTES);
        for cut in 0..HEADER_BYTES {
            assert_eq!(decode(STAMP.cluster, &good[..cut]), Err(Refused::Garbage), "cut at {cut}");
        }
        assert_eq!(decode(1, &good), Err(Refused::Cluster));
        let mut other = good.clone();
        other[3] = 2;
        assert_eq!(decode(STAMP.cluster, &other), Err(Refused::Version(2)));
        let mut unknown = good.clone();
        unknown[12] = 3;
        assert_eq!(decode(STAMP.cluster, &unknown), Err(Refused::Garbage));
        let mut long = good;
        long.resize(HEADER_BYTES + PAYLOAD_BYTES_MAX + 1, 0);
        assert_eq!(decode(STAMP.cluster, &long), Err(Refused::Garbage));
    }

    proptest! {
        #[test]
        fn decode_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..1300), ours in any::<bool>()) {
            let mut bytes = bytes;
            if ours {
                bytes.splice(0..0, *b"TRG\x01\0\0\0\0\0\0\0\0");
            }
            let _ = decode(0, &bytes);
        }

        #[test]
        fn envelopes_round_trip(
            cluster: u64, digest: u64, epoch: u64, kind in 0u8..3, payload in prop::collection::vec(any::<u8>(), 0..=PAYLOAD_BYTES_MAX),
        ) {
            let stamp = Stamp { cluster, digest, epoch };
            let kind = Kind::of(kind).unwrap();
            let bytes = encode(stamp, kind, &payload);
            prop_assert!(bytes.len() + SEAL_BYTES <= DATAGRAM_BYTES_MAX);
            prop_assert_eq!(decode(cluster, &bytes), Ok(Datagram { stamp, kind, payload: &payload }));
        }
    }
}
