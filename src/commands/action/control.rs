//! Arguments of `CLIENT LIST`, `KILL`, `PAUSE` and `REPLY`.

use bytes::Bytes;

/// Which connections `CLIENT LIST` shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientFilter {
    /// Every one.
    All,
    /// Those with these ids, in this order.
    Ids(Vec<u64>),
    /// Those of this kind.
    Kind(ClientKind),
}

/// The `TYPE` filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientKind {
    /// Clients without subscriptions.
    Normal,
    /// Clients with subscriptions.
    PubSub,
    /// A Redis client type that Trellis does not have. Matches nothing.
    Nobody,
}

/// The filter of `CLIENT KILL`. A connection must match every field that is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KillFilter {
    /// Its id.
    pub id: Option<u64>,
    /// The client's address.
    pub addr: Option<Bytes>,
    /// The local address.
    pub laddr: Option<Bytes>,
    /// Its kind.
    pub kind: Option<ClientKind>,
    /// The authenticated user.
    pub user: Option<Bytes>,
    /// Exclude the calling connection.
    pub skip_me: bool,
    /// The legacy `CLIENT KILL addr` form, which has a different reply.
    pub by_address: bool,
}

/// Arguments of `CLIENT PAUSE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause {
    /// Duration in milliseconds.
    pub timeout_ms: u64,
    /// Pause only writes.
    pub writes_only: bool,
}

/// Which replies a client wants to get.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replies {
    /// All.
    #[default]
    On,
    /// None.
    Off,
    /// All but the next.
    SkipNext,
}

impl KillFilter {
    /// Returns true if the connection matches.
    pub fn fits(&self, id: u64, (addr, laddr): (&str, &str), kind: ClientKind, user: &str) -> bool {
        let same = |wanted: &Option<Bytes>, is: &str| wanted.as_ref().is_none_or(|wanted| &wanted[..] == is.as_bytes());
        self.kind.is_none_or(|wanted| wanted == kind)
            && self.id.is_none_or(|wanted| wanted == id)
            && same(&self.addr, addr)
            && same(&self.laddr, laddr)
            && same(&self.user, user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_filter_requires_every_field_to_match() {
        let fits = |id, addr: Option<&'static str>, kind| {
            let filter = KillFilter { id, addr: addr.map(Bytes::from), kind, ..KillFilter::default() };
            filter.fits(7, ("127.0.0.1:5", "127.0.0.1:6"), ClientKind::Normal, "default")
        };
        assert!(fits(None, None, None) && fits(Some(7), Some("127.0.0.1:5"), Some(ClientKind::Normal)));
        assert!(!fits(Some(7), Some("127.0.0.1:6"), None) && !fits(Some(8), None, None));
        assert!(!fits(Some(7), None, Some(ClientKind::PubSub)) && !fits(Some(7), None, Some(ClientKind::Nobody)));
    }
}
