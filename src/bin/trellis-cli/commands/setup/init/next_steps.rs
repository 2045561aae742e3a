//! Tells the operator what to do with the files that `trellis init` has written.

use std::path::Path;

use toml::{Table, Value};

use super::host::Host;
use super::settings::{BACKUP_DIR, PORT, is_bucket, is_strong};
use crate::commands::setup::import_config::{Imported, SourceLogin, USERS_FILE};
use crate::output::terminal::shell_word;

#[derive(Default)]
pub(super) struct Changes {
    pub(super) added: Vec<Host>,
    /// These have a new certificate.
    pub(super) renewed: Vec<Host>,
    /// The settings of these differed from `cluster.toml`.
    pub(super) outdated: Vec<Host>,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.added.is_empty() && self.renewed.is_empty() && self.outdated.is_empty()
    }
}

/// What one run of `trellis init` has done.
pub(super) struct Outcome<'a> {
    pub(super) dir: &'a Path,
    pub(super) first_host: &'a Host,
    pub(super) is_update: bool,
    pub(super) changes: &'a Changes,
    pub(super) settings: &'a Table,
    /// `None` without `--from`.
    pub(super) imported: Option<&'a Imported>,
}

impl Outcome<'_> {
    pub(super) fn next_steps(&self) -> String {
        let Self { changes: Changes { added, renewed, outdated }, settings, .. } = *self;
        let dir = shell_word(self.dir);
        let program = std::env::current_exe().unwrap_or_default();
        let mut text = format!("Keep {dir} private: it has the CA's key, and is needed to add hosts.\n");
        if settings.get("insecure") == Some(&true.into()) {
            let login = if settings.contains_key("password-file") { "" } else { " or a password" };
            text += &format!("The cluster is insecure: it accepts clients without TLS{login}. Its members use TLS.\n");
        }

        match settings.get("backup-dir").and_then(Value::as_str).filter(|path| *path != BACKUP_DIR) {
            _ if added.is_empty() && outdated.is_empty() => {}
            Some(bucket) if is_bucket(bucket) => {
                text += &format!("\nFor the backups, first write the AWS_* variables to {dir}/HOST/environment.\n");
            }
            Some(path) => {
                text += &format!("\n{path} must exist on every host, and be writable by the user `trellis`.\n")
            }
            None => {}
        }

        if !outdated.is_empty() && !self.is_update {
            let names = Vec::from_iter(outdated.iter().map(|host| &*host.name)).join(", ");
            text += &format!("\nThe settings of {names} differ from cluster.toml. Add --update to rewrite them.\n");
        } else if !outdated.is_empty() {
            text += "\nApply the new settings. Each node restarts, so wait for `safe to stop` in its status first:\n\n";
            for host in outdated {
                text += &format!("  scp -r {dir}/{} root@{}:\n", host.name, host.bracketed());
                text += &format!("  ssh root@{0} sh {0}/install.sh --update\n", host.name);
            }
        }

        if !renewed.is_empty() {
            text += "\nCopy the new certificates. The nodes load them within 10 seconds:\n\n";
        }
        for host in renewed {
            let name = &host.name;
            let target = host.bracketed();
            text += &format!("  scp {dir}/{name}/node.pem {dir}/{name}/node-key.pem root@{target}:/etc/trellis/\n");
        }

        if !added.is_empty() {
            text += "\nInstall and start the nodes:\n\n";
        }
        for host in added {
            let name = &host.name;
            let server = shell_word(&program.with_file_name("trellis"));
            let cli = shell_word(&program);
            text += &format!("  scp -r {dir}/{name} {server} {cli} root@{}:\n", host.bracketed());
            text += &format!("  ssh root@{name} sh {name}/install.sh\n");
        }
        if is_strong(settings) && added.len() > 1 {
            text += "\nA new strong cluster forms once all its nodes have started.\n";
        }

        let port = settings.get("port").and_then(Value::as_integer).unwrap_or(PORT);
        let login = if settings.contains_key("password-file") {
            format!(" --password-file {dir}/password")
        } else {
            String::new()
        };
        let cli =
            format!("{} {}:{port} --tls-ca {dir}/ca.pem{login}", shell_word(&program), self.first_host.bracketed());
        text += &format!("\nCheck the cluster:\n\n  {cli} status");

        if let Some(imported) = self.imported {
            let scheme = if imported.needs_tls { "rediss" } else { "redis" };
            let source = match imported.login {
                Some(SourceLogin::SamePassword) => format!("HOST:PORT --source-password-file {dir}/password"),
                Some(SourceLogin::Other) => "USER@HOST:PORT --source-password-file FILE".into(),
                None => "HOST:PORT".into(),
            };
            text += &format!("\n\nCopy the keys and users of Redis:\n\n  {cli} migrate {scheme}://{source} --follow");
        }
        if self.imported.is_some() && self.dir.join(USERS_FILE).exists() {
            text +=
                &format!("\n\nOr, to start without keys, only the users:\n\n  {cli} users import {dir}/{USERS_FILE}");
        }
        text
    }
}
