//! The `import-config` command: writes a node's configuration from `redis.conf` and `sentinel.conf`, and reports the
//! differences. Where the two servers differ, the result is never more open than Redis without a report.

mod access;
mod cluster;
mod directives;
mod leftovers;
mod plan;
mod settings;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{self, Path, PathBuf};

use trellis::net::tls::Tls;
use trellis::options;

use self::directives::Directives;
use self::plan::{CONFIG_FILE, Plan, Severity};
use crate::failure::Failure;
use crate::output::terminal::{escape, line, shell_word};

pub(crate) use self::cluster::{Imported, SourceLogin};
pub(crate) use self::plan::USERS_FILE;

#[derive(Debug, clap::Args)]
pub(crate) struct ImportConfig {
    /// The configuration file of Redis or Valkey
    #[arg(value_name = "REDIS_CONF")]
    redis: PathBuf,
    /// The configuration file of a Sentinel that monitors it
    #[arg(value_name = "SENTINEL_CONF")]
    sentinel: Option<PathBuf>,
    /// Output directory; created if missing. No file is overwritten
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Data directory of the node [default: DIR/data, if Redis persists its data or is replicated]
    #[arg(long, value_name = "PATH")]
    data_dir: Option<PathBuf>,
    /// Address at which others reach the node, if Redis listens on all interfaces
    #[arg(long, value_name = "HOST[:PORT]")]
    advertise: Option<String>,
    /// Accept unencrypted connections from other machines, if Redis does
    #[arg(long)]
    insecure: bool,
}

impl ImportConfig {
    pub(crate) fn run(&self) -> Result<(), Failure> {
        let mut plan = self.plan()?;
        let files = plan.files();
        write_all(&plan.dir, &files)?;

        let config = plan.dir.join(CONFIG_FILE);
        if let Err(reason) = check(&config) {
            plan.report(Severity::Serious, CONFIG_FILE, &format!("correct this before a node can start: {reason}"));
        }

        let names: Vec<&str> = files.iter().map(|(name, _)| *name).collect();
        let mut lines = vec![format!("Wrote {} to {}.", names.join(", "), plan.dir.display())];
        lines.extend(plan.summary());
        lines.extend([String::new(), "Next:".into(), format!("  trellis --config {}", shell_word(&config))]);
        if names.contains(&USERS_FILE) {
            let login =
                plan.setting("password-file").map(|file| format!(" --password-file {}", shell_word(file.as_ref())));
            let users = shell_word(&plan.dir.join(USERS_FILE));
            lines.push(format!("  trellis-cli ADDRESS{} users import {users}", login.unwrap_or_default()));
        }

        for text in &lines {
            line(&escape(text.as_bytes()))?;
        }
        if plan.is_serious() { Err(Failure::Reported) } else { Ok(()) }
    }

    fn plan(&self) -> Result<Plan, Failure> {
        let mut redis = Directives::read(&self.redis)?;
        if let Some(directive) = redis.take_all(&["sentinel monitor"]).first() {
            return Err(directive.invalid("this is a Sentinel's file; give redis.conf first, and this one second"));
        }
        let mut sentinel = self.sentinel.as_deref().map(Directives::read).transpose()?;
        let mut plan = Plan::new(path::absolute(&self.out)?);

        let login = access::login(&mut redis, &mut plan)?;
        let is_exposed = access::listener(self.advertise.as_deref(), self.insecure, &mut redis, &login, &mut plan)?;
        let is_strong = settings::mode(&mut redis, sentinel.is_some(), &mut plan)?;
        if let Some(sentinel) = &mut sentinel {
            access::sentinel(sentinel, &login, is_exposed, plan.setting("tls-cert").is_some(), &mut plan)?;
        }
        settings::persistence(&mut redis, self.data_dir.as_deref(), is_strong, &mut plan)?;
        settings::limits(&mut redis, &mut plan)?;
        settings::others(&mut redis, &mut plan)?;

        for directives in [Some(redis), sentinel].into_iter().flatten() {
            leftovers::report(directives.into_rest(), &mut plan);
        }
        Ok(plan)
    }
}

/// Writes all files or none. Only the configuration, which has no secrets, is readable by others.
fn write_all(dir: &Path, files: &[(&str, Vec<u8>)]) -> Result<(), Failure> {
    let failed = |path: &Path, error| Failure::Usage(format!("{}: {error}; nothing was written", path.display()));
    fs::create_dir_all(dir).map_err(|error| failed(dir, error))?;

    let mut created = Vec::new();
    for (name, content) in files {
        let path = dir.join(name);
        let mode = if *name == CONFIG_FILE { 0o644 } else { 0o600 };
        let written = File::options().write(true).create_new(true).mode(mode).open(&path).and_then(|mut file| {
            created.push(path.clone());
            file.write_all(content).and_then(|()| file.sync_all())
        });
        if let Err(error) = written {
            for created_path in &created {
                fs::remove_file(created_path)?;
            }
            return Err(failed(&path, error));
        }
    }
    Ok(())
}

/// Loads the configuration as a node would.
pub(crate) fn check(path: &Path) -> io::Result<()> {
    let config = options::from_args(["trellis".into(), "--config".into(), path.into()], 1).map_err(io::Error::other)?;
    let Some(texts) = &config.guard.tls else { return Ok(()) };
    Tls::new(texts, config.guard.insecure).map(drop).map_err(io::Error::other)
}
