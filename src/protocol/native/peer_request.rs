//! The requests that the released [`Ask`] has no variant for. They travel in `Ask::Rules` and `Ask::Admin`, where a
//! prefix gives their type. Only this file knows the prefixes.

use super::frame::Call;
use super::{Ask, Forward};
use crate::base::id::RequestId;
use crate::base::op::{OpKind, OpRef};

/// A request with its encoded body. The handler decodes the body, because each has its own reply to an invalid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerRequest<'a> {
    ZoneRead(&'a [u8]),
    Catalog(&'a [u8]),
    /// The sender's member record. The reply says whether the receiver can use the sender.
    Usable(&'a [u8]),
    /// A set of partitions, and a request for their search index.
    Search(&'a [u8]),
    /// A command for a cursor that the sender lacks.
    Cursor(&'a [u8]),
    Keyspaces(&'a [u8]),
    Backup(&'a [u8]),
    BackupPart(&'a [u8]),
    BackupCatalog(&'a [u8]),
    Blob(&'a [u8]),
    /// The rest of a path that starts like that of a watch.
    Watch(&'a [u8]),
    Sentinel(&'a [u8]),
    /// Asks the Sentinel master to give up its role.
    StepDown,
    /// Only members may ask, because the answers are not filtered by user.
    Overview(&'a [u8]),
    /// A page or an action of the admin API.
    Page(&'a [u8]),
}

impl<'a> PeerRequest<'a> {
    /// The payload of the request's [`Ask`].
    pub(crate) fn encode(self) -> Vec<u8> {
        let (prefix, body) = self.prefix_and_body();
        [prefix, body].concat()
    }

    pub(crate) fn to_call(self) -> Call {
        let is_rules = matches!(
            self,
            Self::ZoneRead(_)
                | Self::Catalog(_)
                | Self::Usable(_)
                | Self::Search(_)
                | Self::Cursor(_)
                | Self::Keyspaces(_)
        );
        let payload = self.encode();
        Call::ask(&if is_rules { Ask::Rules(&payload) } else { Ask::Admin(&payload) })
    }

    /// Decodes the payload of `Ask::Rules`, which only peers may send.
    pub(crate) fn in_rules(payload: &'a [u8]) -> Self {
        Self::decode(payload, &[Self::ZoneRead, Self::Catalog, Self::Usable, Self::Search, Self::Cursor])
            .unwrap_or(Self::Keyspaces(payload))
    }

    /// Decodes the payload of `Ask::Admin`. From a client, a request that only peers may send is an unknown page.
    pub(crate) fn in_admin(payload: &'a [u8], is_peer: bool) -> Self {
        let of_peers: &[fn(&'a [u8]) -> Self] = &[Self::Sentinel, |_| Self::StepDown, Self::Overview];
        Self::decode(payload, &[Self::Backup, Self::BackupPart, Self::BackupCatalog, Self::Blob, Self::Watch])
            .or_else(|| if is_peer { Self::decode(payload, of_peers) } else { None })
            .unwrap_or(Self::Page(payload))
    }

    fn decode(payload: &'a [u8], variants: &[fn(&'a [u8]) -> Self]) -> Option<Self> {
        variants.iter().find_map(|variant| payload.strip_prefix(variant(b"").prefix_and_body().0).map(variant))
    }

    fn prefix_and_body(self) -> (&'static [u8], &'a [u8]) {
        match self {
            Self::ZoneRead(body) => (b"zone\n", body),
            Self::Catalog(body) => (b"catalog\n", body),
            Self::Usable(body) => (b"usable\n", body),
            Self::Search(body) => (b"search\n", body),
            Self::Cursor(body) => (b"cursor\n", body),
            Self::Backup(body) => (b"backup\n", body),
            Self::BackupPart(body) => (b"backup-part\n", body),
            Self::BackupCatalog(body) => (b"backup-catalog\n", body),
            Self::Blob(body) => (b"blob\n", body),
            Self::Watch(rest) => (b"GET v1/watch", rest),
            Self::Sentinel(body) => (b"sentinel\n", body),
            Self::StepDown => (b"step-down\n", b""),
            Self::Overview(question) => (b"overview/", question),
            Self::Keyspaces(body) | Self::Page(body) => (b"", body),
        }
    }
}

/// Ends a `Forward` whose operations belong to a transaction, and has the holder's sequence number. It gets no reply.
const HOLDER_MARKER: OpRef<'_> = OpRef { key: b"", act: OpKind::System { writes: false }, value: b"" };

impl<'a> Forward<'a> {
    /// Names the transaction, if any, whose locks the operations may pass. Its router must be the sender.
    #[inline]
    pub(crate) fn push_holder(&mut self, holder: Option<RequestId>) {
        self.ops.extend(holder.map(|holder| (holder.sequence, HOLDER_MARKER)));
    }

    /// Returns the operations, and the transaction that [`Self::push_holder`] has named.
    #[inline]
    pub(crate) fn split_holder(&self) -> (&[(u64, OpRef<'a>)], Option<RequestId>) {
        match self.ops[..] {
            [ref ops @ .., (sequence, last)] if last == HOLDER_MARKER => {
                (ops, Some(RequestId { router: self.router, sequence }))
            }
            _ => (&self.ops, None),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PeerRequest::*;
    use super::*;

    #[test]
    fn requests_keep_their_released_bytes() {
        for (request, ask, is_for_peers) in [
            (ZoneRead(b"x"), Ask::Rules(b"zone\nx"), true),
            (Catalog(b"x"), Ask::Rules(b"catalog\nx"), true),
            (Usable(b"x"), Ask::Rules(b"usable\nx"), true),
            (Search(b"x"), Ask::Rules(b"search\nx"), true),
            (Cursor(b"x"), Ask::Rules(b"cursor\nx"), true),
            (Keyspaces(b"x"), Ask::Rules(b"x"), true),
            (Backup(b"x"), Ask::Admin(b"backup\nx"), false),
            (BackupPart(b"x"), Ask::Admin(b"backup-part\nx"), false),
            (BackupCatalog(b"x"), Ask::Admin(b"backup-catalog\nx"), false),
            (Blob(b"x"), Ask::Admin(b"blob\nx"), false),
            (Watch(b"?x"), Ask::Admin(b"GET v1/watch?x"), false),
            (Sentinel(b"x"), Ask::Admin(b"sentinel\nx"), true),
            (StepDown, Ask::Admin(b"step-down\n"), true),
            (Overview(b"x"), Ask::Admin(b"overview/x"), true),
            (Page(b"x"), Ask::Admin(b"x"), false),
        ] {
            assert_eq!(request.to_call().frame(1, 0), Call::ask(&ask).frame(1, 0), "{request:?}");
            if let Ask::Admin(payload) = ask {
                assert_eq!(PeerRequest::in_admin(payload, true), request);
                assert_eq!(PeerRequest::in_admin(payload, false), if is_for_peers { Page(payload) } else { request });
            } else {
                assert_eq!(PeerRequest::in_rules(&request.encode()), request);
            }
        }
    }
}
