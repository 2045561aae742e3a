//! Gossip identities, their precedence and their wire encoding.

use std::net::SocketAddr;

use bytes::{Buf, BufMut};
use foca::{Codec, Header, Member, Message, PostcardCodec};
use serde::{Deserialize, Serialize};

use crate::base::id::NodeId;

/// A member's SWIM identity. "Down" is final, so a member wrongly declared down rejoins with the next identity.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Identity {
    pub(super) node: NodeId,
    pub(super) address: SocketAddr,
    /// Identifies one run of the node.
    pub(super) incarnation: u64,
    /// Number of rejoins in this incarnation.
    pub(super) bump: u32,
    /// The member left voluntarily. Gossiped with its down state.
    pub(super) left: bool,
}

impl Identity {
    /// The higher rank wins. Each rejoin doubles the offset from the incarnation, so a node whose clock went back `t`
    /// milliseconds outranks its old identity after `log2(t)` round trips.
    pub(super) fn rank(&self) -> (u64, u64, u32, bool, SocketAddr) {
        let leap = if self.bump == 0 { 0 } else { 1 << self.bump.min(62) };
        (self.incarnation.saturating_add(leap), self.incarnation, self.bump, self.left, self.address)
    }

    /// The identity to use for a rejoin.
    pub(super) fn next(&self) -> Self {
        Self { bump: self.bump.saturating_add(1), ..self.clone() }
    }
}

/// Returns true if `address` is a valid unicast destination.
pub(super) fn can_write_to(address: SocketAddr) -> bool {
    let ip = address.ip();
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast()
}

impl foca::Identity for Identity {
    /// Members are keyed by ID, so an address change leaves no stale entry.
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        Some(self.next())
    }

    fn addr(&self) -> NodeId {
        self.node.clone()
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.rank() > adversary.rank()
    }
}

/// The codec for foca messages. Rejects invalid addresses.
pub(super) struct Wire;

/// A packet could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(super) enum BadPacket {
    #[error(transparent)]
    Bytes(<PostcardCodec as Codec<Identity>>::Error),
    #[error("invalid destination address")]
    Address,
}

fn checked(id: &Identity) -> Result<(), BadPacket> {
    if can_write_to(id.address) { Ok(()) } else { Err(BadPacket::Address) }
}

impl Codec<Identity> for Wire {
    type Error = BadPacket;

    fn encode_header(&mut self, header: &Header<Identity>, buf: impl BufMut) -> Result<(), BadPacket> {
        PostcardCodec.encode_header(header, buf).map_err(BadPacket::Bytes)
    }

    fn decode_header(&mut self, buf: impl Buf) -> Result<Header<Identity>, BadPacket> {
        let header: Header<Identity> = PostcardCodec.decode_header(buf).map_err(BadPacket::Bytes)?;
        checked(&header.src)?;
        match &header.message {
            Message::PingReq { target: other, .. }
            | Message::IndirectPing { origin: other, .. }
            | Message::IndirectAck { target: other, .. }
            | Message::ForwardedAck { origin: other, .. } => checked(other)?,
            _ => {}
        }
        Ok(header)
    }

    fn encode_member(&mut self, member: &Member<Identity>, buf: impl BufMut) -> Result<(), BadPacket> {
        PostcardCodec.encode_member(member, buf).map_err(BadPacket::Bytes)
    }

    fn decode_member(&mut self, buf: impl Buf) -> Result<Member<Identity>, BadPacket> {
        let member: Member<Identity> = PostcardCodec.decode_member(buf).map_err(BadPacket::Bytes)?;
        checked(member.id())?;
        Ok(member)
    }
}

#[cfg(test)]
mod tests {
    use foca::Identity as _;

    use super::*;

    fn identity_at(incarnation: u64, bump: u32) -> Identity {
        let address = "10.0.0.1:5000".parse().unwrap();
        Identity { node: "a".parse().unwrap(), address, incarnation, bump, left: false }
    }

    #[test]
    fn restart_or_rejoin_wins_conflict() {
        assert!(identity_at(2, 0).win_addr_conflict(&identity_at(1, 0)));
        assert!(identity_at(1, 1).win_addr_conflict(&identity_at(1, 0)));
        assert!(Identity { left: true, ..identity_at(1, 1) }.win_addr_conflict(&identity_at(1, 1)));
        assert!(!identity_at(1, 0).win_addr_conflict(&identity_at(1, 0)));
    }

    #[test]
    fn rejoins_overcome_clock_regression() {
        let mut last = identity_at(1_700_000_000_000, 0);
        for _ in 0..200 {
            let next = last.next();
            assert!(next.win_addr_conflict(&last));
            last = next;
        }
        let former = identity_at(1_700_003_600_000, 0);
        let mut behind = identity_at(1_700_000_000_000, 0);
        let returns = std::iter::repeat_with(|| behind = behind.next()).take(22).count();
        assert!(behind.win_addr_conflict(&former), "an hour is overtaken in {returns} returns");
    }

    #[test]
    fn encoding_matches_golden_bytes() {
        let src = identity_at(300, 1);
        let dst = Identity { left: true, ..identity_at(7, 0) };
        let header = Header { src: src.clone(), src_incarnation: 2, dst, message: Message::Announce };
        let mut bytes = Vec::new();
        Wire.encode_header(&header, &mut bytes).unwrap();
        // Source (ID, address family, IP, port, incarnation, bump, left), refutations, destination, message.
        assert_eq!(bytes, b"\x01a\0\x0a\0\0\x01\x88\x27\xac\x02\x01\0\x02\x01a\0\x0a\0\0\x01\x88\x27\x07\0\x01\x06");
        assert_eq!(Wire.decode_header(&bytes[..]).unwrap(), header);
        bytes.clear();
        Wire.encode_member(&Member::new(src, 2, foca::State::Suspect), &mut bytes).unwrap();
        assert_eq!(bytes, b"\x01a\0\x0a\0\0\x01\x88\x27\xac\x02\x01\0\x02\x01");
    }

    #[test]
    fn invalid_addresses_are_rejected() {
        for bad in ["0.0.0.0:5000", "10.0.0.1:0", "224.0.0.1:5000", "[::]:5000"] {
            let id = Identity { address: bad.parse().unwrap(), ..identity_at(1, 0) };
            let mut bytes = Vec::new();
            Wire.encode_member(&Member::alive(id), &mut bytes).unwrap();
            assert!(matches!(Wire.decode_member(&bytes[..]), Err(BadPacket::Address)), "{bad}");
        }
    }
}
