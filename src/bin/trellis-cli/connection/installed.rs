//! Finds the node that is installed on this host, so that `trellis-cli` needs no options there.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use trellis::options::text::read;

const CONFIG_FILE: &str = "/etc/trellis/trellis.toml";

pub(crate) struct Installed {
    pub(crate) address: SocketAddr,
    pub(crate) password_file: Option<PathBuf>,
    pub(crate) tls_ca: Option<PathBuf>,
}

impl Installed {
    /// Returns `None` unless this user can read a configuration with a fixed port.
    pub(crate) fn find() -> Option<Self> {
        let file = std::env::var_os("TRELLIS_CONFIG").filter(|file| !file.is_empty());
        let file = PathBuf::from(file.unwrap_or_else(|| CONFIG_FILE.into()));
        let settings: Table = read(&file).ok()?.parse().ok()?;

        let text =
            |name: &str| settings.get(name).map(|value| value.as_str().map_or_else(|| value.to_string(), Into::into));
        let path =
            |name: &str| Some(file.parent().unwrap_or(Path::new("")).join(settings.get(name).and_then(Value::as_str)?));

        let ip = match text("host").and_then(|host| host.trim_matches(['[', ']']).parse::<IpAddr>().ok()) {
            Some(ip) if !ip.is_unspecified() => ip,
            Some(IpAddr::V6(_)) => Ipv6Addr::LOCALHOST.into(),
            _ => Ipv4Addr::LOCALHOST.into(),
        };
        let address = SocketAddr::new(ip, text("port")?.parse().ok().filter(|port| *port != 0)?);
        Some(Self { address, password_file: path("password-file"), tls_ca: path("tls-ca") })
    }
}
