//! A host of `trellis init`, and the settings that differ between hosts.

use std::net::IpAddr;

use trellis::base::id::NodeId;

use crate::commands::setup::certs;

#[derive(Clone, Debug)]
pub(super) struct Host {
    pub(super) name: String,
    ip: Option<IpAddr>,
    pub(super) id: NodeId,
}

impl Host {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let ip = text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
        let name = ip.map_or_else(|| text.to_ascii_lowercase(), |ip| ip.to_string());
        let is_mistyped_ip = ip.is_none() && name.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
        if ip.map_or(is_mistyped_ip || !certs::is_dns_name(&name), |ip| ip.is_unspecified() || ip.is_multicast()) {
            return Err("expected the name or IP address of one host, without a port".into());
        }

        let id = match ip {
            Some(_) => format!("node-{}", name.replace(['.', ':'], "-").trim_end_matches('-')).parse(),
            None => name.parse().or_else(|_| name.split('.').next().unwrap_or_default().parse()),
        };
        Ok(Self { id: id.map_err(|_| "the name is too long")?, name, ip })
    }

    /// The name, with brackets if it has colons.
    pub(super) fn bracketed(&self) -> String {
        if self.name.contains(':') { format!("[{}]", self.name) } else { self.name.clone() }
    }

    pub(super) fn settings(&self) -> String {
        let Self { name, id, .. } = self;
        if self.ip.is_some() || name == "localhost" {
            format!("node-id = \"{id}\"\nhost = \"{name}\"\n")
        } else {
            format!("node-id = \"{id}\"\nhost = \"0.0.0.0\"\nadvertise = \"{name}\"\n")
        }
    }

    /// Returns true if `word` seems to be a host like this one, as when the folder was left out.
    pub(super) fn resembles(&self, word: &str) -> bool {
        let Ok(other) = Self::parse(word) else { return false };
        let domain = |host: &Self| host.name.split_once('.').map(|(_, domain)| domain.to_owned());
        let letters = |host: &Self| host.name.replace(|c: char| c.is_ascii_digit(), "");
        other.ip.is_some()
            || domain(self).is_some() && domain(self) == domain(&other)
            || letters(self) == letters(&other) && letters(&other) != other.name
    }
}
