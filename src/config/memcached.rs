//! Validated settings of the memcached listener.

use super::quantity::parse_size;
use super::{AdminPort, Config, ConfigError, SIZE, Settings, bad, number};

/// Default item size limit, as in memcached.
const ITEM_BYTES_DEFAULT: usize = 1024 * 1024;
/// Valid range of the item size limit, as in memcached.
const ITEM_BYTES: [u64; 2] = [1024, 1024 * 1024 * 1024];
const PORT: &str = "memcached-port";
const ITEM_SIZE: &str = "memcached-max-item-size";

/// Configuration of the memcached listener.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memcached {
    /// Port on the node's host; 0 picks a free port.
    pub port: u16,
    /// Maximum item size, including the key and memcached's header. Default: 1 MiB, capped by `value_bytes_max`.
    pub item_bytes_max: usize,
}

impl Memcached {
    /// Parses the settings. Returns `None` if no memcached port is set.
    pub(super) fn new(settings: &Settings) -> Result<Option<Self>, ConfigError> {
        let largest = super::value_bytes_max(settings.max_value_size.as_deref())?;
        let item_bytes_max = match settings.memcached_max_item_size.as_deref() {
            None => ITEM_BYTES_DEFAULT.min(largest),
            Some(text) => {
                let value = parse_size(text).ok_or_else(|| bad(ITEM_SIZE, text, SIZE))?;
                let min = ITEM_BYTES[0];
                let max = ITEM_BYTES[1].min(largest as u64);
                let fits = usize::try_from(value).ok().filter(|_| (min..=max).contains(&value));
                fits.ok_or(ConfigError::OutOfRange { name: ITEM_SIZE, value, min, max })?
            }
        };
        let port = settings.memcached_port.as_deref().map(|text| number(PORT, text, 0..=u16::MAX)).transpose()?;
        Ok(port.map(|port| Self { port, item_bytes_max }))
    }

    /// Checks that no other listener uses the port.
    pub(super) fn check_port(&self, config: &Config) -> Result<(), ConfigError> {
        let taken = self.port != 0 && (self.port == config.port || config.admin == AdminPort::At(self.port));
        if taken { Err(ConfigError::SamePort { name: PORT, port: self.port }) } else { Ok(()) }
    }
}
