//! `trellis init`: writes a folder for each host of a cluster with TLS, a password and nightly backups.
//!
//! ```text
//! ca.pem, ca-key.pem, password, cluster.key   the cluster's secrets
//! cluster.toml                                the settings of every node, kept for hosts that are added later
//! users.acl                                   the users of Redis, with --from
//! HOST/                                       what deploy/install.sh installs on that host
//! ```

mod files;
mod host;
mod next_steps;
mod settings;

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use trellis::config::quantity::parse_size;
use trellis::config::split_s3_url;

use self::files::{create_dir, replace, sync_dir, write_missing};
use self::host::Host;
use self::next_steps::{Changes, Outcome};
use self::settings::{BACKUP_DIR, PORT, SENTINEL_PORT, VOTERS, is_bucket, is_strong};
use super::certs;
use super::import_config::{self, Imported, USERS_FILE};
use crate::connection::options::read;
use crate::failure::{Failure, file_error};
use crate::output::terminal::{escape, line, shell_word};

const UNIT: &str = include_str!("../../../../../../deploy/trellis.service");
const INSTALL: &str = include_str!("../../../../../../deploy/install.sh");
const SHARED_SETTINGS: &str = "cluster.toml";
const HOST_SETTINGS: &str = "trellis.toml";
/// Each host gets a copy of these. A cluster that needs no login has no password.
const SHARED_FILES: [&str; 3] = ["ca.pem", "password", "cluster.key"];

/// Write the files of a cluster with TLS, a password and nightly backups: a folder for each host
///
/// Changes no existing file without --update, and never a secret. Run it again with the same directory to add a host,
/// or to renew a node's certificate after deleting node.pem and node-key.pem.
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
    /// Where the nodes write backups: s3://BUCKET/PREFIX, or ideally a shared volume [default: /var/lib/trellis-backups]
    #[arg(long, value_name = "DIR", value_parser = backup_dir)]
    backup_dir: Option<String>,
    /// Keep the ports, password, users and policies of this redis.conf; repeat it for a sentinel.conf
    ///
    /// Lists what it could not carry over, and exits 1 if that affects access or durability.
    #[arg(long, value_name = "FILE")]
    from: Vec<PathBuf>,
    /// Also accept clients without TLS. If the Redis of --from is open to other machines, need no password either
    #[arg(long)]
    insecure: bool,
    /// The oldest TLS version that clients may use [default: 1.3, or that of --from]
    #[arg(long, value_name = "VERSION", value_parser = ["1.2", "1.3"])]
    tls_min_version: Option<String>,
    /// After an edit of cluster.toml, rewrite the settings of all hosts
    #[arg(long, conflicts_with = "from")]
    update: bool,
}

fn size(text: &str) -> Result<String, &'static str> {
    parse_size(text).filter(|bytes| *bytes >= 1 << 20).map(|_| text.into()).ok_or("expected a size of at least 1mb")
}

/// A path that needs no quotes in the unit, and that the unit does not hide.
fn backup_dir(text: &str) -> Result<String, &'static str> {
    if is_bucket(text) {
        return split_s3_url(text).map(|_| text.into()).ok_or("expected s3://BUCKET/PREFIX");
    } else if !text.starts_with('/') || shell_word(text.as_ref()) != text {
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

        let dir = self.dir.display();
        let is_new = !self.dir.join(SHARED_SETTINGS).exists();
        if !self.dir.exists() && self.hosts[0].resembles(&dir.to_string()) {
            let advice = format!("the first argument is the folder to write; use ./{dir} if that is meant");
            return Err(Failure::Usage(format!("init: `{dir}` looks like a host, but {advice}")));
        } else if !is_new && !self.from.is_empty() {
            return Err(Failure::Usage(format!("init: {dir} has a cluster already; omit --from, or use a new folder")));
        }

        let imported =
            if self.from.is_empty() { Imported::default() } else { Imported::from(&self.from, self.insecure)? };
        let shared = if is_new { self.create_cluster(&imported)? } else { read(&self.dir.join(SHARED_SETTINGS))? };
        let settings = self.check(&shared)?;

        let mut changes = Changes::default();
        for host in &self.hosts {
            let is_new = !self.dir.join(&host.name).join(HOST_SETTINGS).exists();
            if self.write_host(host, &shared, &settings)? {
                let hosts = if is_new { &mut changes.added } else { &mut changes.renewed };
                hosts.push(host.clone());
            }
        }
        self.validate(&self.hosts[0], &shared)?;

        changes.outdated = self.outdated_hosts(&shared, &settings)?;
        if changes.is_empty() {
            return Err(Failure::Request(format!("{dir} has all these files; nothing was changed")));
        }

        for text in &imported.report {
            line(&escape(text.as_bytes()))?;
        }
        if !imported.report.is_empty() {
            line("")?;
        }

        let outcome = Outcome {
            dir: &self.dir,
            first_host: &self.hosts[0],
            is_update: self.update,
            changes: &changes,
            settings: &settings,
            imported: (!self.from.is_empty()).then_some(&imported),
        };
        line(&outcome.next_steps())?;

        let is_stale = !self.update && changes.added.is_empty() && changes.renewed.is_empty();
        if imported.is_serious || is_stale { Err(Failure::Reported) } else { Ok(()) }
    }

    /// Loads the shared settings as the host's node would.
    fn validate(&self, host: &Host, shared: &str) -> Result<(), Failure> {
        let folder = self.dir.join(&host.name);
        let mut file = tempfile::NamedTempFile::new_in(&folder).map_err(|error| file_error(&folder, error))?;
        write!(file, "{}\n{shared}", host.settings()).map_err(|error| file_error(&folder, error))?;
        let advice = |error| format!("no node could start: {error}. Correct this file, and run init with --update");
        import_config::check(file.path()).map_err(|error| file_error(&self.dir.join(SHARED_SETTINGS), advice(error)))
    }

    /// The hosts in the folder whose settings differ from `cluster.toml`. With `--update`, it rewrites them.
    fn outdated_hosts(&self, shared: &str, settings: &Table) -> Result<Vec<Host>, Failure> {
        let entries = fs::read_dir(&self.dir).map_err(|error| file_error(&self.dir, error))?;
        let hosts = entries.flatten().filter(|entry| entry.path().join(HOST_SETTINGS).exists());
        let mut outdated = Vec::new();
        for host in hosts.filter_map(|entry| Host::parse(entry.file_name().to_str()?).ok()) {
            let folder = self.dir.join(&host.name);
            let old = read(&folder.join(HOST_SETTINGS))?;

            // The first paragraph has the host's own settings.
            let own = old.lines().take_while(|line| !line.trim().is_empty()).collect::<Vec<_>>().join("\n");
            let new = format!("{own}\n\n{shared}");
            let parsed =
                new.parse::<Table>().map_err(|error| file_error(&folder.join(HOST_SETTINGS), error.message()))?;

            if old.parse().ok() == Some(parsed) {
                continue;
            } else if self.update {
                let previous = format!("{HOST_SETTINGS}.previous");
                for (name, text) in [(&*previous, old), (HOST_SETTINGS, new)].into_iter().chain(scripts(settings)) {
                    replace(&folder.join(name), &text)?;
                }
            }
            outdated.push(host);
        }

        outdated.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(outdated)
    }

    /// The settings that the options give.
    fn chosen(&self) -> Table {
        let chosen = [
            ("port", self.port.map(|port| i64::from(port).into())),
            ("mode", self.mode.clone().map(Value::from)),
            ("max-memory", self.max_memory.clone().map(Value::from)),
            ("backup-dir", self.backup_dir.clone().map(Value::from)),
            ("insecure", self.insecure.then(|| true.into())),
            ("tls-min-version", self.tls_min_version.clone().map(Value::from)),
        ];
        chosen.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
    }

    /// Writes the secrets and `cluster.toml`, and returns the text of the latter.
    fn create_cluster(&self, imported: &Imported) -> Result<String, Failure> {
        self.write_secrets(imported)?;

        let text = self.shared_settings(imported);

        // A later run takes `cluster.toml` as proof that the secrets exist.
        sync_dir(&self.dir)?;
        write_missing(&self.dir.join(SHARED_SETTINGS), text.as_bytes())?;
        sync_dir(&self.dir)?;
        Ok(text)
    }

    fn write_secrets(&self, imported: &Imported) -> Result<(), Failure> {
        let dir = &self.dir;
        let path = dir.join("password");
        if imported.password.as_ref().is_some_and(|new| fs::read(&path).is_ok_and(|old| old != *new)) {
            return Err(file_error(&path, "differs from the password of Redis; use a new folder"));
        }

        create_dir(dir)?;
        if !dir.join("ca.pem").exists() {
            certs::create_authority(dir)?;
        }

        let text = |bytes: &Vec<u8>| String::from_utf8_lossy(bytes).into_owned();
        let random = || format!("{}\n", hex::encode(rand::random::<[u8; 24]>()));
        if !imported.is_open {
            let password = imported.password.as_ref().map_or_else(random, text);
            write_missing(&path, password.as_bytes())?;
        }
        write_missing(&dir.join("cluster.key"), random().as_bytes())?;
        if let Some(users) = &imported.users {
            write_missing(&dir.join(USERS_FILE), users)?;
        }
        Ok(())
    }

    /// The text of a new `cluster.toml`.
    fn shared_settings(&self, imported: &Imported) -> String {
        let mut table = Table::from_iter([("port".to_owned(), PORT.into()), ("mode".to_owned(), "lww".into())]);
        table.extend(imported.settings.clone());
        table.extend(self.chosen());
        let seeds = Vec::from_iter(self.hosts.iter().map(|host| format!("{}:{}", host.bracketed(), table["port"])));
        table.insert("seeds".to_owned(), seeds.into());

        if self.sentinel {
            table.entry("sentinel-port").or_insert(SENTINEL_PORT.into());
        }
        if let Some(port) = table.get("sentinel-port").and_then(Value::as_integer) {
            let step = if table["port"].as_integer() == Some(port + 1) { 2 } else { 1 };
            table.entry("replica-port").or_insert(Value::from(port + step));
            table.insert("cluster-commands".to_owned(), "off".into());
        }

        if is_strong(&table) && self.hosts.len() >= usize::from(VOTERS) {
            table.insert("replication-factor".to_owned(), VOTERS.into());
        }
        if is_strong(&table) {
            table.insert("strong-reads".to_owned(), "lease".into());
        }
        if table.contains_key("replica-port") {
            table.entry("replica-read-only").or_insert(true.into());
        }

        let backup_dir = table.remove("backup-dir").unwrap_or(BACKUP_DIR.into());
        let login = "password-file = \"password\"\n# This file exists only while the password is being changed.\n\
                     previous-password-file = \"previous-password\"\n";
        let login = if imported.is_open { "" } else { login };
        format!(
            "{table}\n\
             data-dir = \"/var/lib/trellis\"\n\
             # One member takes each backup, at 03:00 UTC. Use S3 or a shared directory, or copy it off the nodes.\n\
             backup-dir = {backup_dir}\nbackup-every = \"0 3 * * *\"\nbackup-keep = 7\n\n\
             {login}cluster-key-file = \"cluster.key\"\n\
             tls-cert = \"node.pem\"\ntls-key = \"node-key.pem\"\ntls-ca = \"ca.pem\"\n"
        )
    }

    /// Parses `cluster.toml`, and fails if an option contradicts it.
    fn check(&self, shared: &str) -> Result<Table, Failure> {
        let path = self.dir.join(SHARED_SETTINGS);
        let settings: Table = shared.parse().map_err(|error: toml::de::Error| file_error(&path, error.message()))?;
        let different = self.chosen().into_iter().find(|(name, value)| settings.get(name) != Some(value));
        let lacks_sentinel = self.sentinel && !settings.contains_key("sentinel-port");
        match different.map(|(name, _)| name).or(lacks_sentinel.then(|| "sentinel-port".into())) {
            Some(name) => Err(file_error(&path, format!("has another `{name}`; omit the option, or edit the file"))),
            None => Ok(settings),
        }
    }

    /// Writes the host's missing files. Returns false if there were none.
    fn write_host(&self, host: &Host, shared: &str, settings: &Table) -> Result<bool, Failure> {
        let folder = self.dir.join(&host.name);
        let mut files = Vec::from(scripts(settings));
        for name in SHARED_FILES {
            if name != "password" || settings.contains_key("password-file") {
                files.push((name, read(&self.dir.join(name))?));
            }
        }
        let title = "# See docs/reference/CONFIGURATION.md or `trellis --help` for all settings.";
        files.push((HOST_SETTINGS, format!("{title}\n{}\n{shared}", host.settings())));

        create_dir(&folder)?;
        let mut is_changed = !folder.join("node.pem").exists();
        if is_changed {
            certs::for_node(&self.dir, &host.id, std::slice::from_ref(&host.name), certs::DAYS)?
                .write(&folder, "node")?;
        }

        for (name, text) in files {
            is_changed |= write_missing(&folder.join(name), text.as_bytes())?;
        }
        sync_dir(&folder)?;
        Ok(is_changed)
    }
}

/// The unit and the script that installs it.
fn scripts(settings: &Table) -> [(&'static str, String); 2] {
    let backup_dir = settings.get("backup-dir").and_then(Value::as_str);
    let writable = backup_dir.filter(|dir| *dir != BACKUP_DIR && !is_bucket(dir));
    let writable = writable.map(|dir| format!("ReadWritePaths=-{dir}\n")).unwrap_or_default();
    [
        ("trellis.service", UNIT.replace("ProtectHome=", &format!("{writable}ProtectHome="))),
        ("install.sh", INSTALL.into()),
    ]
}
