//! Converts the files of Redis for `trellis init --from`, which chooses the addresses, files and certificates itself.

use std::path::{Path, PathBuf};

use toml::Table;

use super::access::{self, Login};
use super::directives::Directives;
use super::plan::Severity::Notice;
use super::plan::{Plan, USERS_FILE};
use super::{leftovers, settings};
use crate::failure::Failure;

/// What a cluster takes over from Redis.
#[derive(Default)]
pub(crate) struct Imported {
    pub(crate) settings: Table,
    /// The contents of the files with the password and the users.
    pub(crate) password: Option<Vec<u8>>,
    pub(crate) users: Option<Vec<u8>>,
    /// Clients need no password.
    pub(crate) is_open: bool,
    /// Redis accepts only TLS.
    pub(crate) needs_tls: bool,
    pub(crate) login: Option<SourceLogin>,
    pub(crate) report: Vec<String>,
    /// A difference affects access or durability.
    pub(crate) is_serious: bool,
}

/// How `migrate` logs in to Redis.
#[derive(Clone, Copy)]
pub(crate) enum SourceLogin {
    /// With the password that the cluster has taken over.
    SamePassword,
    /// With one that the files do not reveal.
    Other,
}

/// Tells the file of Redis from that of a Sentinel.
fn read(files: &[PathBuf]) -> Result<(Directives, Option<Directives>), Failure> {
    let mut servers = Vec::new();
    let mut sentinels = Vec::new();
    for file in files {
        let directives = Directives::read(file)?;
        if directives.has("sentinel monitor") {
            sentinels.push(directives);
        } else {
            servers.push(directives);
        }
    }

    let server = servers.pop();
    let sentinel = sentinels.pop();
    let usage = "init: --from takes one redis.conf, and optionally one sentinel.conf with a `sentinel monitor` line";
    let server = server.filter(|_| servers.is_empty() && sentinels.is_empty());
    Ok((server.ok_or_else(|| Failure::Usage(usage.into()))?, sentinel))
}

impl Imported {
    /// With `is_insecure`, clients that need no TLS or password now will need none afterwards.
    pub(crate) fn from(files: &[PathBuf], is_insecure: bool) -> Result<Self, Failure> {
        let (mut redis, mut sentinel) = read(files)?;
        let mut plan = Plan::new(PathBuf::new());
        plan.is_for_cluster = true;
        let login = access::login(&mut redis, &mut plan)?;

        let port = redis.port("port", 6379)?;
        let tls_port = redis.port("tls-port", 0)?;
        let is_protected = redis.choice("protected-mode", &["yes", "no"])? == "yes" && !login.needs_password();
        // The nodes get other addresses, so a name that cannot be resolved here does not matter.
        let is_local = access::addresses(&mut redis).is_ok_and(|all| all.iter().all(|address| address.is_loopback()));
        let is_exposed = !is_local && !is_protected;

        // A node that accepts plain text has one port for both kinds of clients.
        let uses_tls = tls_port != 0 && !(is_insecure && port != 0);
        if let port @ 1.. = if uses_tls { tls_port } else { port } {
            plan.set("port", port.into());
        }
        if !is_exposed {
            plan.report(Notice, "bind", "Redis admits only local clients, but other machines can reach the nodes");
        }
        if tls_port != 0 {
            plan.report(Notice, "tls-port", "the nodes have new certificates, so clients must trust ca.pem");
            access::tls_clients(&mut redis, if uses_tls { port } else { tls_port }, &mut plan)?;
        } else if !is_insecure {
            plan.report(Notice, "port", "clients now need TLS. With --insecure, they would need no change");
        }

        if login == Login::Open && !is_exposed {
            plan.report(Notice, "requirepass", "clients now need a password, because they may be on other machines");
        } else if login == Login::Open && !is_insecure {
            plan.report(Notice, "requirepass", "clients now need a password. With --insecure, they would need none");
        }

        if let Some(socket) = redis.take_nonempty(&["unixsocket"])? {
            plan.report_at(Notice, &socket, "set `unix` in cluster.toml to a path that the service can write");
        }
        redis.take_all(&["unixsocketperm", "unixsocketgroup"]);
        redis.take_all(&["replica-announce-ip", "slave-announce-ip", "cluster-announce-ip", "availability-zone"]);

        settings::mode(&mut redis, sentinel.is_some(), &mut plan)?;
        if let Some(sentinel) = &mut sentinel {
            access::sentinel(sentinel, &login, is_exposed, uses_tls, &mut plan)?;
        }
        settings::persistence(&mut redis, Some(Path::new("/")), true, &mut plan)?;
        settings::limits(&mut redis, &mut plan)?;
        settings::others(&mut redis, &mut plan)?;
        for directives in [Some(redis), sentinel].into_iter().flatten() {
            leftovers::report(directives.into_rest(), &mut plan);
        }

        let secret = |wanted| plan.secrets.iter().find(|(name, _)| *name == wanted).map(|(_, bytes)| bytes.clone());
        let is_kept = |name: &str| !["data-dir", "password-file", "cluster-key-file"].contains(&name);
        let kept = plan.settings.iter().filter(|(name, _)| is_kept(name));
        Ok(Self {
            settings: kept.map(|(name, value)| ((*name).to_owned(), value.clone())).collect(),
            password: secret("password"),
            users: secret(USERS_FILE),
            is_open: secret("password").is_none() && is_insecure && is_exposed,
            needs_tls: port == 0,
            login: match login {
                Login::Password(_) => Some(SourceLogin::SamePassword),
                _ => login.needs_password().then_some(SourceLogin::Other),
            },
            report: plan.summary(),
            is_serious: plan.is_serious(),
        })
    }
}
