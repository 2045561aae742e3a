//! The options that select a node and a login, including the short forms of `redis-cli`.

use std::net::Ipv6Addr;
use std::path::{Path, PathBuf};

use trellis::base::database::DATABASES;
use trellis::base::id::ClusterName;
use trellis::base::level::Level;
use trellis::config::secrets::TlsTexts;
use trellis::net::tls::TlsClientConfig;
use trellis::net::{Connector, Net};
use trellis::options::{secrets, text};

use super::address::{Address, Credentials};
use super::installed::Installed;
use super::resp::Endpoint;
use crate::failure::Failure;

pub(crate) const URL_VARIABLE: &str = "TRELLIS_URL";
const PASSWORD_VARIABLE: &str = "TRELLIS_PASSWORD";
/// The first node of `trellis dev`.
const DEFAULT_HOST: &str = "localhost";
const DEFAULT_PORT: u16 = 5000;

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Connection")]
pub(crate) struct ConnectOptions {
    /// Any node: HOST:PORT, a redis:// or rediss:// URL, or the path of a Unix socket [default: $TRELLIS_URL, the
    /// node in /etc/trellis/trellis.toml, or localhost:5000]
    #[arg(value_name = "ADDRESS", value_parser = Address::parse, conflicts_with_all = ["host", "port", "socket", "uri"])]
    address: Option<Address>,
    /// Host of the node; also -h HOST
    #[arg(long, conflicts_with_all = ["socket", "uri"])]
    host: Option<String>,
    /// Port of the node
    #[arg(short, long, value_parser = clap::value_parser!(u16).range(1..), conflicts_with_all = ["socket", "uri"])]
    port: Option<u16>,
    /// Unix socket of the node
    #[arg(short, long, value_name = "PATH", conflicts_with = "uri")]
    socket: Option<String>,
    /// URL of the node
    #[arg(short, long, value_name = "URL", value_parser = Address::parse)]
    uri: Option<Address>,
    /// Database, 0 to 15
    #[arg(short = 'n', value_name = "DB")]
    database: Option<u64>,
    /// User to log in as [default: default]
    #[arg(long, global = true, value_name = "NAME")]
    user: Option<String>,
    /// File with the password [default: the password in $TRELLIS_PASSWORD]
    #[arg(long, global = true, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Password; other users of this machine can see it
    #[arg(short = 'a', long, value_name = "PASSWORD", allow_hyphen_values = true, conflicts_with = "password_file")]
    pass: Option<String>,
    /// CA certificate in PEM; enables TLS
    #[arg(long, alias = "cacert", global = true, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Certificate of this client, in PEM
    #[arg(long, alias = "cert", global = true, value_name = "FILE", requires_all = ["tls_ca", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert, in PEM
    #[arg(long, alias = "key", global = true, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Require TLS, like a rediss:// URL
    #[arg(long, hide = true)]
    tls: bool,
    /// Cluster mode of redis-cli, which Trellis does not need
    #[arg(short = 'c', hide = true)]
    cluster_mode: bool,
}

/// The options that apply to every command that connects.
#[derive(Clone, Copy)]
pub(crate) struct GlobalOptions<'a> {
    pub(crate) connect: &'a ConnectOptions,
    pub(crate) cluster_name: Option<&'a ClusterName>,
    pub(crate) consistency: Option<Level>,
    pub(crate) json: bool,
}

/// Returns an environment variable, unless it is unset or empty.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

impl ConnectOptions {
    fn address(&self) -> Result<Address, String> {
        match (self.address.as_ref().or(self.uri.as_ref()), &self.socket, variable(URL_VARIABLE)) {
            (Some(address), ..) => Ok(address.clone()),
            (_, Some(path), _) => Address::parse(&Path::new(".").join(path).to_string_lossy()),
            (_, _, Some(url)) if self.host.is_none() && self.port.is_none() => {
                Address::parse(&url).map_err(|reason| format!("{URL_VARIABLE}: {reason}"))
            }
            _ => {
                let host = self.host.as_deref().unwrap_or(DEFAULT_HOST);
                let port = self.port.unwrap_or(DEFAULT_PORT);
                match host.trim_matches(['[', ']']).parse::<Ipv6Addr>() {
                    Ok(ip) => Address::parse(&format!("[{ip}]:{port}")),
                    Err(_) if host.contains([':', '/']) => Err("-h takes only a host; give the port with -p".into()),
                    Err(_) => Address::parse(&format!("{host}:{port}")),
                }
            }
        }
    }

    /// The installed node, if no other is named.
    fn installed(&self) -> Option<Installed> {
        let Self { address, host, port, socket, uri, .. } = self;
        let is_named = address.is_some() || host.is_some() || port.is_some() || socket.is_some() || uri.is_some();
        if is_named || variable(URL_VARIABLE).is_some() { None } else { Installed::find() }
    }

    /// Combines the options, the URL, the environment and the installed node's files, in that order of precedence. Also
    /// returns the database.
    pub(crate) fn resolve(&self) -> Result<(Endpoint, u8), Failure> {
        let mut address = self.address().map_err(Failure::Usage)?;
        let mut password_file = self.password_file.clone();
        let mut tls_ca = self.tls_ca.clone();
        if let Some(node) = self.installed() {
            let has_login = self.user.is_some() || self.pass.is_some() || variable(PASSWORD_VARIABLE).is_some();
            address.server = node.address.to_string();
            password_file = password_file.or(node.password_file.filter(|_| !has_login));
            tls_ca = tls_ca.or(node.tls_ca);
        }

        let password = password_file.as_deref().map(read_password).transpose()?.or(self.pass.clone());
        let login = address.login(Credentials { user: self.user.clone(), password }, variable(PASSWORD_VARIABLE));
        let login =
            login.map_err(|reason| Failure::Usage(format!("{reason}: give --password-file or {PASSWORD_VARIABLE}")))?;

        let database = u8::try_from(self.database.or(address.database).unwrap_or(0)).ok().filter(|it| *it < DATABASES);
        let database = database.ok_or_else(|| Failure::Usage("the database must be from 0 to 15".into()))?;

        let tls = match tls_ca.as_deref().map(read).transpose()? {
            Some(ca) => {
                let own = client_certificate(self.tls_cert.as_deref(), self.tls_key.as_deref())?;
                Some(TlsClientConfig::new(&ca, own.as_ref()).map_err(|error| Failure::Usage(error.to_string()))?)
            }
            None if self.tls || address.needs_tls => {
                return Err(Failure::Usage("TLS needs the cluster's CA certificate: give --tls-ca FILE".into()));
            }
            None => None,
        };

        let connector = Connector { net: Net::Os, tls };
        Ok((Endpoint { server: address.server, login, connector, host_tls: None }, database))
    }
}

pub(crate) fn read(path: &Path) -> Result<String, Failure> {
    text::read(path).map_err(|error| Failure::Usage(error.to_string()))
}

pub(crate) fn read_password(path: &Path) -> Result<String, Failure> {
    let login = secrets::login(None, Some(path)).map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(login.unwrap_or_default().1)
}

pub(crate) fn client_certificate(cert: Option<&Path>, key: Option<&Path>) -> Result<Option<TlsTexts>, Failure> {
    cert.zip(key).map(|(cert, key)| Ok(TlsTexts { cert: read(cert)?, key: read(key)?.into(), ca: None })).transpose()
}
