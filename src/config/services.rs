//! Builds [`Services`], the settings that [`Config`] lacks, from the table or through the methods for embedded nodes.

use super::address_policy::{AddressPolicy, Allowed};
use super::table::{Services, in_validation_order};
use super::{AdminPort, Config, ConfigError, EVICTION, Unparsed, bad};
use crate::base::eviction::{Eviction, Policy};
use crate::base::round_trip::RoundTrip;

const ALLOWED: &str = "a host name, *.domain, IP address or network such as 10.0.0.0/8, without a scheme or port";

impl Services {
    pub(crate) fn new(given: Unparsed, config: &Config) -> Result<Self, ConfigError> {
        let mut services = Self::default();
        for setting in in_validation_order() {
            if let Some(parse) = setting.parse
                && let Some(text) = given.text(setting.name)
            {
                parse(&mut services, &text)?;
            }
            if let Some(combine) = setting.combine {
                services = combine(services, &given, config)?;
            }
        }

        services.keyspaces = given.keyspaces;
        for (name, argv) in given.commands {
            services = services.command(name, argv)?;
        }
        Ok(services)
    }

    /// Fails if one of the optional listeners has the port of another listener.
    pub(super) fn check_ports(&self, config: &Config) -> Result<(), ConfigError> {
        let admin = if let AdminPort::At(port) = config.admin { Some(port) } else { None };
        let mut taken = vec![Some(config.port), admin, config.memcached.map(|memcached| memcached.port)];

        let sentinel_port = self.sentinel.as_ref().map(|sentinel| sentinel.port);
        let ports =
            [("grpc-port", self.grpc_port), ("sentinel-port", sentinel_port), ("replica-port", self.replica_port)];
        for (name, port) in ports {
            if taken.contains(&port)
                && let Some(port @ 1..) = port
            {
                return Err(ConfigError::SamePort { name, port });
            }
            taken.push(port);
        }
        Ok(())
    }

    /// Selects a policy that [`Config::eviction`] cannot express, such as `volatile-lru`. The other names that
    /// `--eviction` accepts leave that field in effect.
    ///
    /// # Errors
    /// No policy has this name.
    pub fn eviction(mut self, name: &str) -> Result<Self, ConfigError> {
        let policy = Policy::named(name).ok_or_else(|| bad("eviction", name, EVICTION))?;
        self.policy = Some(policy).filter(|policy| *policy != policy.eviction.into());
        self.names_policy = true;
        Ok(self)
    }

    /// Selects the mode of a cluster that this node forms, `lww` or `strong`, like `--mode`.
    ///
    /// # Errors
    /// There is no such mode, or `config` does not allow it.
    pub fn mode(mut self, name: &str, config: &Config) -> Result<Self, ConfigError> {
        let refused = |expected| Err(bad("mode", name, expected));
        self.is_strong = Some(match name.to_ascii_lowercase().as_str() {
            "lww" => false,
            "strong" if config.data_dir.is_none() && config.weight > 0 => {
                return refused("possible without --data-dir, except on a gateway (--weight 0)");
            }
            "strong" if config.eviction == Eviction::Disk => return refused("possible with --eviction disk"),
            "strong" => true,
            _ => return refused("lww or strong"),
        });
        self.require_join |= self.is_strong == Some(true);
        Ok(self)
    }

    /// Adds comma-separated hosts and networks to those that HTTP routes may call, like `--webhook-allow`.
    ///
    /// # Errors
    /// An entry is empty or invalid.
    pub fn allow_webhooks(mut self, list: &str) -> Result<Self, ConfigError> {
        for entry in list.split(',').map(str::trim) {
            self.webhook_allow.push(Allowed::parse(entry).ok_or_else(|| bad("webhook-allow", entry, ALLOWED))?);
        }
        Ok(self)
    }

    /// Declares a command for `exec` routes. `argv` is the program followed by its arguments.
    ///
    /// # Errors
    /// The program is missing or starts with `~` or `$`, or an argument contains NUL.
    pub fn command(mut self, name: String, argv: Vec<String>) -> Result<Self, ConfigError> {
        let has_program = argv.first().is_some_and(|program| !program.is_empty() && !program.starts_with(['~', '$']));
        if !has_program || argv.iter().any(|argument| argument.contains('\0')) {
            return Err(bad("commands", &name, r#"a program and its arguments, such as ["/bin/prog", "arg"]"#));
        }
        self.commands.insert(name, argv);
        Ok(self)
    }

    pub(crate) fn round_trip(&self) -> RoundTrip {
        self.max_round_trip.map(RoundTrip::new).unwrap_or_default()
    }

    pub(crate) fn address_policy(&self, config: &Config) -> AddressPolicy {
        AddressPolicy { allowed: self.webhook_allow.clone(), listens_on_loopback: !config.is_exposed() }
    }
}
