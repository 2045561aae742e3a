//! Reloads secrets: all of them on SIGHUP, and the passwords and the certificate whenever their files change.

use std::error::Error;
use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;
use std::{fs, io, thread};

use tokio::signal::unix::Signal;

use trellis::actors::runtime::identity::Identity;
use trellis::config::secrets::Secrets;
use trellis::config::{Config, Services};
use trellis::options::secrets;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Files are loaded once this many further polls have found them unchanged, so that a pair is replaced together.
const STABLE_POLLS: u32 = 2;
/// Files that could not be loaded are tried again after this many polls. A certificate may not be valid yet.
const RETRY_POLLS: u32 = 5;
const EXPIRY_WARNING_POLLS: u64 = 24 * 3_600;

/// Returns false if the node has nothing of this kind.
type Reloaded = Result<bool, Box<dyn Error>>;

/// Files that are loaded together.
struct Watched {
    paths: Vec<PathBuf>,
    /// Their contents at the last poll, and for how many polls they have been the same.
    contents: Vec<Option<Vec<u8>>>,
    stable_polls: u32,
    is_loaded: bool,
    has_failed: bool,
}

impl Watched {
    /// The first polls load the files again, because they may have changed while the node started.
    fn new(mut paths: Vec<PathBuf>) -> Self {
        // A pipe can be read only once.
        if paths.iter().any(|path| path.exists() && !path.is_file()) {
            paths.clear();
        }
        Self { is_loaded: paths.is_empty(), paths, contents: Vec::new(), stable_polls: 0, has_failed: false }
    }

    fn poll(&mut self, what: &str, load: &mut dyn FnMut() -> Reloaded) {
        let contents = Vec::from_iter(self.paths.iter().map(|path| fs::read(path).ok()));
        if contents != self.contents {
            self.contents = contents;
            self.stable_polls = 0;
            self.is_loaded = false;
            self.has_failed = false;
        } else if !self.is_loaded {
            self.stable_polls += 1;
            if self.stable_polls % RETRY_POLLS == STABLE_POLLS {
                let outcome = load();
                self.is_loaded = outcome.is_ok();
                if self.is_loaded || !std::mem::replace(&mut self.has_failed, true) {
                    log(what, "the files have changed", outcome);
                }
            }
        }
    }
}

struct Reloader {
    /// Has the secrets and the certificate that are in effect.
    config: Config,
    services: Services,
    identity: Identity,
}

/// Works on a thread of its own, where a hung read can neither stall the node nor prevent its exit.
pub(crate) fn start(hangup: io::Result<Signal>, config: Config, services: Services, identity: Identity) {
    let (signal, signals) = mpsc::sync_channel(1);
    let reloader = Reloader { config, services, identity };
    if let Err(error) = thread::Builder::new().name("reload".into()).spawn(move || reloader.run(&signals)) {
        tracing::error!(%error, "cannot start the reload thread: new secrets need a restart");
    }
    tokio::task::spawn_local(async move {
        let Ok(mut hangup) = hangup else {
            tracing::error!("cannot listen for SIGHUP: reloading users and keys requires a restart");
            return std::future::pending().await;
        };
        while hangup.recv().await.is_some() {
            // If the channel is full, a reload has yet to start.
            let _ = signal.try_send(());
        }
    });
}

impl Reloader {
    fn run(mut self, signals: &Receiver<()>) {
        let guard = &self.config.guard;
        let passwords = [&guard.password_file, &self.services.previous_password_file];
        let mut passwords = Watched::new(passwords.into_iter().flatten().cloned().collect());
        let mut certificate = Watched::new(guard.tls_files.clone().into_iter().flatten().collect());

        for poll in 0.. {
            if poll % EXPIRY_WARNING_POLLS == 0
                && let Some(tls) = &self.identity.tls
                && let Some(warning) = tls.expiry_warning()
            {
                tracing::warn!("{warning}");
            }

            match signals.recv_timeout(POLL_INTERVAL) {
                // They are independent, so that an invalid certificate does not block changes to users.
                Ok(()) => {
                    log("users and keys", "SIGHUP", self.reload_all_secrets());
                    log("certificate", "SIGHUP", self.reload_certificate().map(|_| self.identity.tls.is_some()));
                }
                Err(RecvTimeoutError::Timeout) => {
                    passwords.poll("passwords", &mut || self.reload_passwords());
                    certificate.poll("certificate", &mut || self.reload_certificate());
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    fn reload_all_secrets(&mut self) -> Reloaded {
        self.apply(secrets::read(&self.config)?)?;
        for warning in &secrets::warnings(&self.config.guard.secrets) {
            tracing::warn!("{warning}");
        }
        Ok(self.identity.guard.is_some())
    }

    fn reload_passwords(&mut self) -> Reloaded {
        self.apply(Secrets { password: secrets::password(&self.config)?, ..self.config.guard.secrets.clone() })
    }

    /// Applies these secrets and the previous password. Returns false if they were in effect already.
    fn apply(&mut self, secrets: Secrets) -> Reloaded {
        let previous = secrets::previous_password(&self.services)?;
        let is_new = secrets != self.config.guard.secrets || previous != self.services.previous_password;
        let Some(guard) = self.identity.guard.as_ref().filter(|_| is_new) else { return Ok(false) };
        guard.change_with_previous(&secrets, previous.as_ref())?;
        self.config.guard.secrets = secrets;
        self.services.previous_password = previous;
        Ok(true)
    }

    /// Returns false if the certificate is the same.
    fn reload_certificate(&mut self) -> Reloaded {
        let (Some(tls), texts) = (&self.identity.tls, secrets::read_tls(&self.config)?) else { return Ok(false) };
        let Some(texts) = texts.filter(|texts| Some(texts) != self.config.guard.tls.as_ref()) else { return Ok(false) };
        tls.change(&texts, &self.identity.node)?;
        self.config.guard.tls = Some(texts);
        Ok(true)
    }
}

fn log(what: &str, cause: &str, outcome: Reloaded) {
    match outcome {
        Ok(true) => tracing::info!(what, "reloaded ({cause})"),
        Ok(false) => {}
        Err(error) => tracing::error!(what, %error, "reload failed; keeping the previous settings"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_loaded_once_they_have_stopped_changing_and_again_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let mut watched = Watched::new(vec![path.clone()]);
        let mut loads = Vec::new();
        for (poll, text) in "aabbbbbcccccccccc".chars().enumerate() {
            fs::write(&path, text.to_string()).unwrap();
            watched.poll("file", &mut || {
                loads.push(poll);
                if poll == 9 { Err("not valid yet".into()) } else { Ok(true) }
            });
        }
        assert_eq!(loads, [4, 9, 14]);
    }
}
