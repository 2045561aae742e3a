//! Validated settings of the Sentinel listener.

use super::{ConfigError, Unparsed, bad, number};

const DEFAULT_NAME: &str = "mymaster";
/// Every event is published once for each name.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 128;
const NAME: &str = "a name of 1 to 128 printable ASCII characters, without spaces";

/// Configuration of the Sentinel listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sentinel {
    /// 0 picks a free port.
    pub(crate) port: u16,
    /// The master names that clients may ask for. All of them mean this cluster.
    pub(crate) names: Vec<String>,
    /// Clients must log in if the node has passwords.
    pub(crate) requires_auth: bool,
}

impl Sentinel {
    /// Parses the settings. Returns `None` if no Sentinel port is set.
    pub(super) fn new(given: &Unparsed) -> Result<Option<Self>, ConfigError> {
        let list = given.text("sentinel-name").unwrap_or_else(|| DEFAULT_NAME.to_owned());
        let mut names: Vec<String> = Vec::new();
        for name in list.split(',').map(str::trim) {
            if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(|byte| byte.is_ascii_graphic()) {
                return Err(bad("sentinel-name", name, NAME));
            }
            if !names.iter().any(|known| known == name) {
                names.push(name.to_owned());
            }
            if names.len() > NAMES_MAX {
                return Err(bad("sentinel-name", &list, "a list of at most 64 names"));
            }
        }

        let requires_auth = match given.text("sentinel-auth").as_deref() {
            Some("required") | None => true,
            Some("none") => false,
            Some(text) => return Err(bad("sentinel-auth", text, "required or none")),
        };

        let port = given.text("sentinel-port").map(|text| number("sentinel-port", &text, 0..=u16::MAX)).transpose()?;
        Ok(port.map(|port| Self { port, names, requires_auth }))
    }
}
