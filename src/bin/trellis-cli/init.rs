//! `trellis init`: writes a folder for each host of a cluster with TLS, a password and nightly backups.
//!
//! ```text
//! ca.pem, ca-key.pem, password, cluster.key   the cluster's secrets
//! cluster.toml                                the settings of every node, kept for hosts that are added later
//! HOST/                                       what deploy/install.sh installs on that host
//! ```

use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use trellis::base::id::NodeId;
use trellis::config::quantity::parse_size;

use super::blob::file_error;
use super::connect_options::read;
use super::terminal::{line, shell_word};
use super::{Failure, certs};

const UNIT: &str = include_str!("../../../deploy/trellis.service");
const INSTALL: &str = include_str!("../../../deploy/install.sh");
const SHARED_SETTINGS: &str = "cluster.toml";
/// Each host gets a copy of these.
const SHARED_FILES: [&str; 3] = ["ca.pem", "password", "cluster.key"];
const PORT: u16 = 5000;
const SENTINEL_PORT: i64 = 26_379;
const REPLICA_PORT: i64 = 26_380;
/// A new strong cluster of at least so many hosts gets so many voters, and then tolerates two failures.
const VOTERS: u8 = 5;
/// The unit creates this directory.
const BACKUP_DIR: &str = "/var/lib/trellis-backups";

/// Write the files of a cluster with TLS, a password and nightly backups: a folder for each host
///
/// Never changes an existing file. Run it again with the same directory to add a host, or to renew a node's
/// certificate after deleting node.pem and node-key.pem.
#[derive(Debug, clap::Args)]
#[command(override_usage = "trellis init [OPTIONS] <DIR> <HOST>...")]
pub(crate) struct Init {
    /// Output directory; keep it private, because it has the CA's key
    dir: PathBuf,
    /// The name or IP address at which clients and other members reach a node
    #[arg(value_name = "HOST", required = true, value_parser = Host::parse)]
    hosts: Vec<Host>,
    /// lww for a leaderless cache, strong for one Redis server on Raft [default: lww]
    #[arg(long, value_parser = ["lww", "strong"], hide_possible_values = true)]
    mode: Option<String>,
    /// Memory limit of each node, such as 4gb [default: none]
    #[arg(long, value_name = "SIZE", value_parser = size)]
    max_memory: Option<String>,
    /// Serve Redis Sentinel clients on port 26379, and their reads from replicas on port 26380
    #[arg(long)]
    sentinel: bool,
    /// Main port [default: 5000]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..16_000))]
    port: Option<u16>,
    /// Where the nodes write backups, ideally a shared volume [default: /var/lib/trellis-backups]
    #[arg(long, value_name = "DIR", value_parser = backup_dir)]
    backup_dir: Option<String>,
}

#[derive(Clone, Debug)]
struct Host {
    name: String,
    ip: Option<IpAddr>,
    id: NodeId,
}

impl Host {
    fn parse(text: &str) -> Result<Self, String> {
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
    fn bracketed(&self) -> String {
        if self.name.contains(':') { format!("[{}]", self.name) } else { self.name.clone() }
    }

    fn settings(&self) -> String {
        let Self { name, id, .. } = self;
        match self.ip.is_some() || name == "localhost" {
            true => format!("node-id = \"{id}\"\nhost = \"{name}\"\n"),
            false => format!("node-id = \"{id}\"\nhost = \"0.0.0.0\"\nadvertise = \"{name}\"\n"),
        }
    }
}

fn size(text: &str) -> Result<String, &'static str> {
    parse_size(text).filter(|bytes| *bytes >= 1 << 20).map(|_| text.into()).ok_or("expected a size of at least 1mb")
}

/// A path that needs no quotes in the unit, and that the unit does not hide.
fn backup_dir(text: &str) -> Result<String, &'static str> {
    if !text.starts_with('/') || shell_word(text.as_ref()) != text {
        return Err("expected an absolute path of letters, digits and ._-");
    }
    let is_hidden = ["/tmp", "/var/tmp", "/home", "/root", "/run"].iter().any(|dir| Path::new(text).starts_with(dir));
    if is_hidden { Err("the service cannot keep files in temporary or home directories") } else { Ok(text.into()) }
}

impl Init {
    pub(crate) fn run(self) -> Result<(), Failure> {
        for (index, host) in self.hosts.iter().enumerate() {
            if self.hosts[..index].iter().any(|other| other.id == host.id) {
                return Err(Failure::Usage(format!("init: two hosts would have the node ID `{}`", host.id)));
            }
        }
        let shared = self.shared_settings()?;
        let settings = self.check(&shared)?;
        let (mut written, mut renewed) = (Vec::new(), Vec::new());
        for host in &self.hosts {
            let is_new = !self.dir.join(&host.name).join("trellis.toml").exists();
            if self.write_host(host, &shared, &settings)? {
                if is_new { written.push(host) } else { renewed.push(host) }
            }
        }
        if written.is_empty() && renewed.is_empty() {
            return Err(Failure::Request(format!("{} has all these files; nothing was changed", self.dir.display())));
        }
        line(&self.next_steps(&written, &renewed, &settings))
    }

    /// The settings that the options give.
    fn chosen(&self) -> Table {
        let chosen = [
            ("port", self.port.map(|port| i64::from(port).into())),
            ("mode", self.mode.clone().map(Value::from)),
            ("max-memory", self.max_memory.clone().map(Value::from)),
            ("sentinel-port", self.sentinel.then(|| SENTINEL_PORT.into())),
            ("replica-port", self.sentinel.then(|| REPLICA_PORT.into())),
            ("cluster-commands", self.sentinel.then(|| "off".into())),
            ("backup-dir", self.backup_dir.clone().map(Value::from)),
        ];
        chosen.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }

    /// Returns the text of `cluster.toml`. For a new cluster, it first writes that file and the secrets.
    fn shared_settings(&self) -> Result<String, Failure> {
        let (dir, port) = (&self.dir, self.port.unwrap_or(PORT));
        if dir.join(SHARED_SETTINGS).exists() {
            return read(&dir.join(SHARED_SETTINGS));
        }
        create_dir(dir)?;
        if !dir.join("ca.pem").exists() {
            certs::create_authority(dir)?;
        }
        for name in ["password", "cluster.key"] {
            write_missing(&dir.join(name), &format!("{}\n", hex::encode(rand::random::<[u8; 24]>())))?;
        }
        let seeds = Vec::from_iter(self.hosts.iter().map(|host| format!("{}:{port}", host.bracketed())));
        let mut table = Table::from_iter([
            ("port".to_owned(), i64::from(port).into()),
            ("seeds".to_owned(), seeds.into()),
            ("mode".to_owned(), "lww".into()),
        ]);
        table.extend(self.chosen());
        if is_strong(&table) && self.hosts.len() >= usize::from(VOTERS) {
            table.insert("replication-factor".to_owned(), VOTERS.into());
        }
        if is_strong(&table) {
            table.insert("strong-reads".to_owned(), "lease".into());
        }
        if table.contains_key("replica-port") {
            table.insert("replica-read-only".to_owned(), true.into());
        }
        let backup_dir = table.remove("backup-dir").unwrap_or(BACKUP_DIR.into());
        let text = format!(
            "{table}\n\
             data-dir = \"/var/lib/trellis\"\n\
             # One member takes each backup, at 03:00 UTC. Share this directory, or copy it off the nodes.\n\
             backup-dir = {backup_dir}\nbackup-every = \"0 3 * * *\"\nbackup-keep = 7\n\n\
             password-file = \"password\"\n\
             # This file exists only while the password is being changed.\n\
             previous-password-file = \"previous-password\"\ncluster-key-file = \"cluster.key\"\n\
             tls-cert = \"node.pem\"\ntls-key = \"node-key.pem\"\ntls-ca = \"ca.pem\"\n"
        );
        // A later run takes `cluster.toml` as proof that the secrets exist.
        sync_dir(dir)?;
        write_missing(&dir.join(SHARED_SETTINGS), &text)?;
        sync_dir(dir)?;
        Ok(text)
    }

    /// Parses `cluster.toml`, and fails if an option contradicts it.
    fn check(&self, shared: &str) -> Result<Table, Failure> {
        let path = self.dir.join(SHARED_SETTINGS);
        let settings: Table = shared.parse().map_err(|error: toml::de::Error| file_error(&path, error.message()))?;
        match self.chosen().into_iter().find(|(name, value)| settings.get(name) != Some(value)) {
            Some((name, _)) => {
                Err(file_error(&path, format!("has another `{name}`; omit the option, or edit the file")))
            }
            None => Ok(settings),
        }
    }

    /// Writes the host's missing files. Returns false if there were none.
    fn write_host(&self, host: &Host, shared: &str, settings: &Table) -> Result<bool, Failure> {
        let folder = self.dir.join(&host.name);
        let mut files = Vec::new();
        for name in SHARED_FILES {
            files.push((name, read(&self.dir.join(name))?));
        }
        let backup_dir = settings.get("backup-dir").and_then(Value::as_str).filter(|dir| *dir != BACKUP_DIR);
        let writable = backup_dir.map(|dir| format!("ReadWritePaths=-{dir}\n")).unwrap_or_default();
        files.push(("trellis.service", UNIT.replace("ProtectHome=", &format!("{writable}ProtectHome="))));
        files.push(("install.sh", INSTALL.to_owned()));
        let title = "# See docs/reference/CONFIGURATION.md or `trellis --help` for all settings.";
        files.push(("trellis.toml", format!("{title}\n{}\n{shared}", host.settings())));
        create_dir(&folder)?;
        let mut is_changed = !folder.join("node.pem").exists();
        if is_changed {
            certs::for_node(&self.dir, &host.id, std::slice::from_ref(&host.name), certs::DAYS)?
                .write(&folder, "node")?;
        }
        for (name, text) in files {
            is_changed |= write_missing(&folder.join(name), &text)?;
        }
        sync_dir(&folder)?;
        Ok(is_changed)
    }

    fn next_steps(&self, written: &[&Host], renewed: &[&Host], settings: &Table) -> String {
        let (dir, program) = (shell_word(&self.dir), std::env::current_exe().unwrap_or_default());
        let mut text = format!("Keep {dir} private: it has the CA's key, and is needed to add hosts.\n");
        if !renewed.is_empty() {
            text += "\nCopy the new certificates. The nodes load them within 10 seconds:\n\n";
        }
        for host in renewed {
            let (name, target) = (&host.name, host.bracketed());
            text += &format!("  scp {dir}/{name}/node.pem {dir}/{name}/node-key.pem root@{target}:/etc/trellis/\n");
        }
        if !written.is_empty() {
            text += "\nInstall and start the nodes:\n\n";
        }
        for host in written {
            let (name, server, cli) =
                (&host.name, shell_word(&program.with_file_name("trellis")), shell_word(&program));
            text += &format!("  scp -r {dir}/{name} {server} {cli} root@{}:\n", host.bracketed());
            text += &format!("  ssh root@{name} sh {name}/install.sh\n");
        }
        if is_strong(settings) && written.len() > 1 {
            text += "\nA new strong cluster forms once all its nodes have started.\n";
        }
        let port = settings.get("port").and_then(Value::as_integer).unwrap_or(PORT.into());
        text += &format!(
            "\nCheck the cluster. Clients need the same CA certificate and password:\n\n  \
             {} {}:{port} --tls-ca {dir}/ca.pem --password-file {dir}/password status",
            shell_word(&program),
            self.hosts[0].bracketed()
        );
        if let Some(backup_dir) = &self.backup_dir {
            text +=
                &format!("\n\n{backup_dir} must exist on every host, and the user `trellis` must be able to write it.");
        }
        text
    }
}

fn is_strong(settings: &Table) -> bool {
    settings.get("mode").and_then(Value::as_str) == Some("strong")
}

/// Creates the directory and its missing parents, and syncs their entries.
fn create_dir(path: &Path) -> Result<(), Failure> {
    let absolute = std::path::absolute(path).map_err(|error| file_error(path, error))?;
    let missing = absolute.ancestors().take_while(|dir| !dir.exists()).count();
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(|error| file_error(path, error))?;
    // The entry of an existing directory may be just as new.
    absolute.ancestors().skip(1).take(missing.max(1)).try_for_each(sync_dir)
}

/// Makes the directory's entries durable. Each file's content is synced when it is written.
fn sync_dir(path: &Path) -> Result<(), Failure> {
    match File::open(path) {
        // A directory may be writable without being readable.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => Ok(()),
        opened => opened.and_then(|dir| dir.sync_all()).map_err(|error| file_error(path, error)),
    }
}

/// Returns false if the file exists.
fn write_missing(path: &Path, text: &str) -> Result<bool, Failure> {
    if path.exists() {
        return Ok(false);
    }
    certs::write_new(path, text, 0o600).map(|()| true).map_err(|error| file_error(path, error))
}
