//! Decides which addresses HTTP routes may connect to.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

/// Cloud metadata services outside the link-local ranges: Alibaba Cloud, and AWS over IPv6.
const METADATA: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(100, 100, 100, 200)), IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254))];

/// An entry of `webhook-allow`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Allowed {
    Network(IpNet),
    /// A normalised host name, or `*.domain`.
    Host(String),
}

impl Allowed {
    pub(super) fn parse(text: &str) -> Option<Self> {
        if let Some(network) = text.parse().ok().or_else(|| literal(text).map(canonical).map(IpNet::from)) {
            return Some(Self::Network(network));
        }
        is_host_name(text.strip_prefix("*.").unwrap_or(text)).then(|| Self::Host(normalise(text)))
    }
}

/// Why a destination is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refused {
    #[error("the host is not a valid name or IP address")]
    Invalid,
    #[error("unspecified, broadcast and multicast addresses are not allowed")]
    NotUnicast,
    #[error("a link-local or cloud metadata address is not allowed unless --webhook-allow lists it")]
    LinkLocal,
    #[error("a loopback address is not allowed unless the node listens on loopback or --webhook-allow lists it")]
    Loopback,
    #[error("the host is not allowed by --webhook-allow")]
    NotListed,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct AddressPolicy {
    /// Empty if `webhook-allow` is not set.
    pub(crate) allowed: Vec<Allowed>,
    pub(crate) listens_on_loopback: bool,
}

impl AddressPolicy {
    /// Checks an address that `host` resolved to.
    pub(crate) fn check(&self, host: &str, address: IpAddr) -> Result<(), Refused> {
        let host = normalise(host);
        let address = canonical(address);
        let (is_reserved, is_link_local) = match address {
            IpAddr::V4(v4) => (v4.octets()[0] == 0 || v4.is_broadcast(), v4.is_link_local()),
            IpAddr::V6(v6) => (v6.is_unspecified(), v6.is_unicast_link_local()),
        };
        if is_reserved || address.is_multicast() {
            return Err(Refused::NotUnicast);
        }
        if self.allowed.iter().any(|entry| matches!(entry, Allowed::Network(network) if network.contains(&address))) {
            return Ok(());
        }
        // The default rules apply to a listed name too, because its owner can point it at any address.
        let is_listed = self.lists(&host);
        let allows_loopback = self.listens_on_loopback || (is_listed && host == "localhost");
        if !is_listed && !self.allowed.is_empty() {
            Err(Refused::NotListed)
        } else if is_link_local || METADATA.contains(&address) {
            Err(Refused::LinkLocal)
        } else if address.is_loopback() && !allows_loopback {
            Err(Refused::Loopback)
        } else {
            Ok(())
        }
    }

    /// Checks the host of a URL as far as possible without resolving it. For an IP address the result is final.
    pub(crate) fn check_host(&self, host: &str) -> Result<(), Refused> {
        if let Some(address) = literal(host) {
            return self.check(host, address);
        }
        let name = normalise(host);
        let has_networks = self.allowed.iter().any(|entry| matches!(entry, Allowed::Network(_)));
        if !is_host_name(host) {
            Err(Refused::Invalid)
        } else if name == "localhost" {
            self.check(host, Ipv4Addr::LOCALHOST.into()).or(self.check(host, Ipv6Addr::LOCALHOST.into()))
        } else if self.allowed.is_empty() || has_networks || self.lists(&name) {
            Ok(())
        } else {
            Err(Refused::NotListed)
        }
    }

    fn lists(&self, host: &str) -> bool {
        self.allowed.iter().any(|entry| match entry {
            Allowed::Host(name) => name.strip_prefix('*').map_or(name == host, |suffix| host.ends_with(suffix)),
            Allowed::Network(_) => false,
        })
    }
}

fn literal(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(host).parse().ok()
}

/// Extracts the IPv4 address from an IPv4-mapped, IPv4-compatible or NAT64 address.
fn canonical(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) if v6.segments()[..6] == [0x64, 0xff9b, 0, 0, 0, 0] => {
            Ipv4Addr::from(v6.to_bits() as u32).into()
        }
        IpAddr::V6(v6) if !v6.is_loopback() => v6.to_ipv4().map_or(address, IpAddr::V4),
        _ => address,
    }
}

fn normalise(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// A name may not end in a number, because resolvers read `127.1` and `0x7f000001` as addresses.
fn is_host_name(host: &str) -> bool {
    let is_label = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
    let is_number = |s: &str| s.starts_with("0x") || s.bytes().all(|b| b.is_ascii_digit());
    let host = normalise(host);
    host.split('.').all(is_label) && !host.rsplit('.').next().is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use super::Refused::*;
    use super::*;
    use proptest::prelude::*;

    fn policy(list: &str, listens_on_loopback: bool) -> AddressPolicy {
        let allowed = list.split_whitespace().map(|entry| Allowed::parse(entry).unwrap()).collect();
        AddressPolicy { allowed, listens_on_loopback }
    }

    #[test]
    fn default_rules() {
        for (hosts, expected) in [
            ("192.0.2.1 10.0.0.1 [2001:db8::1] a_b.example.", Ok(())),
            ("169.254.169.254 [::ffff:169.254.0.1] [64:ff9b::a9fe:1] [fe80::1] [fd00:ec2::254]", Err(LinkLocal)),
            ("127.0.0.1 127.9.9.9 [::1] [::ffff:127.0.0.1] LocalHost.", Err(Loopback)),
            ("0.0.0.0 0.1.2.3 [::] [::ffff:0.0.0.0] 255.255.255.255 224.0.0.1 [ff02::1]", Err(NotUnicast)),
            ("127.1 2130706433 0x7f000001 0177.0.0.1 127.0.0.1. [fe80::1%25eth0] a..b", Err(Invalid)),
        ] {
            for host in hosts.split(' ') {
                assert_eq!(policy("", false).check_host(host), expected, "{host}");
                let on_loopback = if expected == Err(Loopback) { Ok(()) } else { expected };
                assert_eq!(policy("", true).check_host(host), on_loopback, "{host}");
            }
        }
    }

    #[test]
    fn the_list_applies_to_resolved_addresses() {
        let policy = policy("10.0.0.0/8 169.254.0.7 A.example *.b.example localhost", false);
        for (host, address, expected) in [
            ("other.example", "10.1.2.3", Ok(())),
            ("other.example", "169.254.0.7", Ok(())),
            ("other.example", "192.0.2.1", Err(NotListed)),
            ("a.EXAMPLE.", "192.0.2.1", Ok(())),
            ("a.example", "169.254.0.8", Err(LinkLocal)),
            ("a.example", "127.0.0.1", Err(Loopback)),
            ("x.b.example", "192.0.2.1", Ok(())),
            ("xb.example", "192.0.2.1", Err(NotListed)),
            ("localhost", "::1", Ok(())),
        ] {
            assert_eq!(policy.check(host, address.parse().unwrap()), expected, "{host} {address}");
        }
    }

    proptest! {
        #[test]
        fn ipv6_forms_of_an_address_get_the_same_result(bits: u32, list in "|64\\.0\\.0\\.0/2", loopback: bool) {
            let policy = policy(&list, loopback);
            let v4 = Ipv4Addr::from(bits);
            for host in [format!("[::ffff:{v4}]"), format!("[64:ff9b::{v4}]")] {
                prop_assert_eq!(policy.check_host(&host), policy.check("a.example", v4.into()));
            }
        }
    }
}
