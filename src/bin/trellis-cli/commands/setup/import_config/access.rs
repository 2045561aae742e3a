//! Converts the directives that decide who can connect and log in.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use bytes::Bytes;
use ring::digest::{SHA256, digest};

use trellis::base::limits::PASSWORD_BYTES_MAX;
use trellis::base::user::DEFAULT_USER;
use trellis::options::text::BOM;

use super::directives::Directives;
use super::plan::Severity::{Notice, Serious};
use super::plan::{Plan, USERS_FILE};
use crate::failure::Failure;
use crate::formats::acl::{Refused, Users};
use crate::formats::redis_files::{Directive, acl_line, read_acl};

const RANDOM: &str = "The file `password` has a random password";

/// How clients log in to Redis as `default`.
#[derive(PartialEq, Eq)]
pub(super) enum Login {
    /// They have all rights without a password.
    Open,
    /// They have all rights with this password.
    Password(Bytes),
    /// Anything else, which a node cannot express.
    Other { needs_password: bool },
}

impl Login {
    pub(super) fn needs_password(&self) -> bool {
        !matches!(self, Self::Open | Self::Other { needs_password: false })
    }
}

/// Reads the users of `user` lines or of the ACL file.
fn users(server: &mut Directives) -> Result<Users, Failure> {
    let mut lines = server.take_all(&["user"]);
    if let Some(file) = server.take_nonempty(&["aclfile"])? {
        if !lines.is_empty() {
            return Err(file.invalid("Redis does not start with both an ACL file and `user` lines; remove one of them"));
        }
        lines = read_acl(&server.path(&file)?)?;
        if !lines.iter().any(|line| line.args.first().is_some_and(|name| name == DEFAULT_USER)) {
            // Loading the file resets the user, even if `requirepass` has given it a password.
            lines.push(acl_line(file.place, b"user default on nopass ~* &* +@all")?);
        }
    }

    if server.choice("acl-pubsub-default", &["resetchannels", "allchannels"])? == "allchannels" {
        for Directive { args, .. } in lines.iter_mut().filter(|line| !line.args.is_empty()) {
            let start = args.iter().rposition(|rule| rule.eq_ignore_ascii_case(b"reset")).unwrap_or(0) + 1;
            args.insert(start, Bytes::from_static(b"allchannels"));
        }
    }
    Users::parse(lines)
}

/// Decides the login of `default`. Its `user` line overrides `requirepass`, as in Redis.
fn default_login(server: &mut Directives, users: &Users, plan: &mut Plan) -> Result<Login, Failure> {
    let required = server.take_nonempty(&["requirepass"])?;
    let password = required.as_ref().map(|directive| directive.args[0].clone());
    let Some(default) = &users.default else { return Ok(password.map_or(Login::Open, Login::Password)) };

    let mut report =
        |severity, text: &str| plan.report(severity, &format!("{}: user default", default.directive.place), text);
    if default.is_open() {
        if password.is_some() {
            report(Notice, "this line makes Redis ignore requirepass, but the node requires that password");
        }
        return Ok(password.map_or(Login::Open, Login::Password));
    } else if default.is_disabled() {
        report(Notice, &format!("it cannot be disabled. {RANDOM}, for admins only"));
        return Ok(Login::Other { needs_password: true });
    } else if !default.has_all_rights() {
        let text = "it always has all commands, keys and channels (+@all ~* &*), so give its clients a named user";
        report(Serious, &format!("{text} with these rules. {RANDOM}, for admins only"));
        return Ok(Login::Other { needs_password: !default.needs_no_password() });
    }

    let hashes = default.password_hashes();
    let rules = default.directive.args.iter();
    let mut candidates =
        password.into_iter().chain(rules.filter(|rule| rule.starts_with(b">")).map(|rule| rule.slice(1..)));
    let Some(password) = candidates.find(|text| hashes.contains(&hex::encode(digest(&SHA256, text)).as_bytes())) else {
        report(
            Serious,
            &format!("only the hash of its password is known. {RANDOM}: replace it and any copies with the real one"),
        );
        return Ok(Login::Other { needs_password: true });
    };

    if hashes.len() > 1 {
        report(Serious, "it has several passwords, and the file `password` has only one of them");
    }
    Ok(Login::Password(password))
}

/// Writes the users and the password.
pub(super) fn login(redis: &mut Directives, plan: &mut Plan) -> Result<Login, Failure> {
    let users = users(redis)?;
    let login = default_login(redis, &users, plan)?;
    for Refused { place, name, reason } in &users.refused {
        plan.report(Serious, &format!("{place}: user {name}"), reason);
    }

    if !users.accepted.is_empty() {
        let lines = users.accepted.iter().flat_map(|(name, rules)| [b"user ", name.as_bytes(), b" ", rules, b"\n"]);
        plan.add_secret(USERS_FILE, lines.flatten().copied().collect());
    }

    match &login {
        Login::Open => {}
        Login::Password(password) if fits_in_a_file(password) => set_password(password, plan)?,
        Login::Password(_) => {
            let text = format!("a password must be one line of UTF-8 with 1 to {PASSWORD_BYTES_MAX} bytes. {RANDOM}");
            plan.report(Serious, "requirepass", &text);
            set_password(&random_secret(), plan)?;
        }
        Login::Other { .. } => set_password(&random_secret(), plan)?,
    }
    Ok(login)
}

fn fits_in_a_file(password: &[u8]) -> bool {
    let is_line = |text: &str| !text.contains(['\r', '\n', '\0']) && !text.starts_with(BOM);
    (1..=PASSWORD_BYTES_MAX).contains(&password.len()) && str::from_utf8(password).is_ok_and(is_line)
}

fn random_secret() -> Vec<u8> {
    hex::encode(rand::random::<[u8; 32]>()).into_bytes()
}

/// Also writes a cluster key. One derived from the password could be guessed, and would prevent its rotation.
fn set_password(password: &[u8], plan: &mut Plan) -> Result<(), Failure> {
    for (setting, name, secret) in
        [("password-file", "password", password), ("cluster-key-file", "cluster.key", &random_secret())]
    {
        let path = plan.add_secret(name, [secret, b"\n"].concat());
        plan.set_path(setting, &path)?;
    }
    Ok(())
}

/// The addresses of `bind`, with those that other machines reach first. The default is all interfaces.
pub(super) fn addresses(server: &mut Directives) -> Result<Vec<IpAddr>, Failure> {
    let Some(bind) = server.take(&["bind"]) else { return Ok(vec![Ipv4Addr::UNSPECIFIED.into()]) };

    let parse = |word: &String| match word.trim_start_matches('-') {
        "*" => Ok(Ipv4Addr::UNSPECIFIED.into()),
        "::*" => Ok(Ipv6Addr::UNSPECIFIED.into()),
        "localhost" => Ok(Ipv4Addr::LOCALHOST.into()),
        text => text.parse().map_err(|_| bind.invalid(&format!("`{text}` is not an IP address; replace it with one"))),
    };

    let mut addresses: Vec<IpAddr> = bind.words().iter().map(parse).collect::<Result<_, _>>()?;
    addresses.sort_by_key(|address| (address.is_loopback(), !address.is_unspecified(), address.is_ipv6()));
    Ok(addresses)
}

/// Sets the port, TLS and the address. Returns true if other machines reach Redis.
pub(super) fn listener(
    advertise: Option<&str>,
    is_insecure: bool,
    redis: &mut Directives,
    login: &Login,
    plan: &mut Plan,
) -> Result<bool, Failure> {
    let port = redis.port("port", 6379)?;
    let tls_port = redis.port("tls-port", 0)?;
    let addresses = addresses(redis)?;
    let has_tcp = (port, tls_port) != (0, 0) && !addresses.is_empty();
    plan.set("port", if tls_port == 0 { port } else { tls_port }.into());
    if !has_tcp {
        plan.report(Serious, "port", "Redis has no TCP port, but a node always listens on one, here on loopback");
    }

    let is_protected = redis.choice("protected-mode", &["yes", "no"])? == "yes" && !login.needs_password();
    let public = addresses.first().copied().filter(|address| has_tcp && !address.is_loopback());
    let announced = redis.take_nonempty(&["replica-announce-ip", "slave-announce-ip", "cluster-announce-ip"])?;
    let advertise = advertise.or(announced.as_ref().map(Directive::text).transpose()?);
    match public {
        Some(_) if is_protected => {
            plan.report(Notice, "bind", "protected mode admits only local clients, so the node listens on loopback");
            plan.set("host", "127.0.0.1".into());
        }
        Some(host) => expose(host, &addresses, advertise, tls_port != 0 || is_insecure, plan),
        None => {
            plan.set("host", addresses.first().filter(|_| has_tcp).map_or("127.0.0.1".into(), IpAddr::to_string).into())
        }
    }

    let is_exposed = public.is_some() && !is_protected;
    if is_insecure && is_exposed && port != 0 {
        plan.set("insecure", true.into());
    }
    if tls_port != 0 {
        tls(redis, port, plan)?;
    }

    let permissions = redis.take_all(&["unixsocketperm", "unixsocketgroup"]);
    if let Some(socket) = redis.take_nonempty(&["unixsocket"])? {
        plan.set("unix", socket.text()?.into());
        for directive in &permissions {
            plan.report_at(Serious, directive, "the node's umask and group apply to the socket; set those instead");
        }
    }
    Ok(is_exposed)
}

/// Listens on `host` if a node can start so, and otherwise says what is missing.
fn expose(host: IpAddr, all: &[IpAddr], advertise: Option<&str>, is_allowed: bool, plan: &mut Plan) {
    let mut missing = Vec::new();
    if host.is_unspecified() && advertise.is_none() {
        missing.push("`advertise = \"THIS-HOST\"` (or import with --advertise)");
    }
    if !is_allowed {
        missing.push("`tls-cert` and `tls-key`, or `insecure = true` for plain text (or import with --insecure)");
    }

    if missing.is_empty() {
        plan.set("host", host.to_string().into());
    } else {
        plan.set("host", "127.0.0.1".into());
        let text = "other machines reach Redis, but the node listens on loopback";
        plan.report(Serious, "bind", &format!("{text}. Set `host = \"{host}\"`, and add {}", missing.join(", and ")));
    }
    if let Some(advertise) = advertise {
        plan.set("advertise", advertise.into());
    }

    let is_covered = |other: &IpAddr| *other == host || host.is_unspecified() && other.is_ipv4() == host.is_ipv4();
    let others: Vec<String> = all.iter().filter(|other| !is_covered(other)).map(IpAddr::to_string).collect();
    if !others.is_empty() {
        // Redis's examples add IPv6 addresses as optional ones.
        let is_optional = |other: &IpAddr| other.is_ipv6() && (other.is_loopback() || other.is_unspecified());
        let severity = if all.iter().all(|other| is_covered(other) || is_optional(other)) { Notice } else { Serious };
        plan.report(severity, "bind", &format!("a node listens on one address, so not on {}", others.join(", ")));
    }
}

/// Reuses Redis's certificate. Its CA is left out, because a node with one needs a certificate that names a member.
fn tls(redis: &mut Directives, plain_port: u32, plan: &mut Plan) -> Result<(), Failure> {
    for (setting, name) in [("tls-cert", "tls-cert-file"), ("tls-key", "tls-key-file")] {
        let missing = Failure::Usage(format!("{}: tls-port needs {name}", redis.file));
        let directive = redis.take_nonempty(&[name])?.ok_or(missing)?;
        // The files may be on another machine. The final check then names them.
        let path = redis.path(&directive).or_else(|_| directive.text().map(Into::into))?;
        plan.set_path(setting, &path)?;
    }

    plan.report(
        Notice,
        "tls-port",
        "a cluster of several nodes needs tls-ca and certificates from `trellis-cli certs`",
    );
    tls_clients(redis, plain_port, plan)
}

/// Converts what Redis requires of its clients with TLS.
pub(super) fn tls_clients(redis: &mut Directives, plain_port: u32, plan: &mut Plan) -> Result<(), Failure> {
    let protocols = redis.take_nonempty(&["tls-protocols"])?.map(|directive| directive.words().join(" "));
    if protocols.is_none_or(|protocols| protocols.to_ascii_lowercase().contains("tlsv1.2")) {
        plan.set("tls-min-version", "1.2".into());
    }

    if plain_port != 0 {
        plan.report(
            Serious,
            "port",
            &format!("a node has one port for clients, so it does not listen on {plain_port}"),
        );
    }

    if redis.choice("tls-auth-clients", &["yes", "no", "optional"])? == "yes" {
        let mut text = "Redis requires a client certificate, but a node does not".to_owned();
        if plan.setting("password-file").is_none() {
            set_password(&random_secret(), plan)?;
            text = format!("{text}. {RANDOM}, which clients must send instead");
        }
        plan.report(Serious, "tls-auth-clients", &text);
    }
    Ok(())
}

/// Converts a Sentinel's port, names and password. `is_exposed` says whether other machines reach Redis.
pub(super) fn sentinel(
    sentinel: &mut Directives,
    login: &Login,
    is_exposed: bool,
    has_tls: bool,
    plan: &mut Plan,
) -> Result<(), Failure> {
    let file = sentinel.file.clone();
    let monitors = sentinel.take_all(&["sentinel monitor"]);
    let mut names = Vec::new();
    for monitor in &monitors {
        let [name, _, _, _] = &monitor.args[..] else { return Err(monitor.invalid("expected NAME HOST PORT QUORUM")) };
        let name = str::from_utf8(name).ok().filter(|name| !name.contains(','));
        names.push(name.ok_or_else(|| monitor.invalid("a name must be text without commas"))?);
        if monitor.args[1..3] != monitors[0].args[1..3] {
            let text = "this is another server, but all names lead to the same keys. Keep only this server's name";
            plan.report_at(Serious, monitor, text);
        }
    }
    if names.is_empty() {
        return Err(Failure::Usage(format!("{file}: expected a Sentinel's file, with a `sentinel monitor` line")));
    }

    let port = sentinel.port("port", 26379)?;
    let tls_port = sentinel.port("tls-port", 0)?;
    plan.set("sentinel-port", if has_tls && tls_port != 0 || port == 0 { tls_port } else { port }.into());
    plan.set("sentinel-name", names.into());

    let needs_certificate = sentinel.choice("tls-auth-clients", &["yes", "no", "optional"])? == "yes" && tls_port != 0;
    if (port != 0, tls_port != 0) != (!has_tls, has_tls) || needs_certificate {
        let text = "Sentinel has one port, which uses TLS if the main port does and requires no client certificate";
        plan.report(Serious, &file, text);
    }

    let users = users(sentinel)?;
    // Its findings are about the main port's password file.
    let own_login = default_login(sentinel, &users, &mut Plan::default())?;
    if own_login == Login::Open && !needs_certificate {
        plan.set("sentinel-auth", "none".into());
    }
    let is_same = own_login == Login::Open || own_login == *login && matches!(login, Login::Password(_));
    if !is_same || !users.accepted.is_empty() || !users.refused.is_empty() {
        let text = "Sentinel has no password or users of its own: its port has those of the main port, if any";
        plan.report(Serious, &file, text);
    }

    let is_protected = sentinel.choice("protected-mode", &["no", "yes"])? == "yes" && !own_login.needs_password();
    let is_reached = addresses(sentinel)?.iter().any(|address| !address.is_loopback()) && !is_protected;
    if is_reached != is_exposed {
        let severity = if is_exposed { Serious } else { Notice };
        plan.report(severity, &file, "Sentinel listens on the address of the main port, which differs from its own");
    }

    sentinel.take(&["dir"]);
    Ok(())
}
