//! The result of a conversion: the settings, the other files, and what was not carried over.

use std::fmt::Write;
use std::path::{self, Path, PathBuf};

use crate::failure::Failure;
use crate::formats::redis_files::Directive;

pub(super) const CONFIG_FILE: &str = "trellis.toml";
pub(crate) const USERS_FILE: &str = "users.acl";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    /// The node behaves differently.
    Notice,
    /// The difference affects access or durability, so the command fails.
    Serious,
}

#[derive(Default)]
pub(super) struct Plan {
    /// The output directory, as an absolute path.
    pub(super) dir: PathBuf,
    /// The settings are for `trellis init`, which adds the addresses.
    pub(super) is_for_cluster: bool,
    pub(super) settings: Vec<(&'static str, toml::Value)>,
    pub(super) secrets: Vec<(&'static str, Vec<u8>)>,
    findings: Vec<(Severity, String)>,
    /// The names of the directives that only tune Redis or its process, without those at their default.
    pub(super) tuning: Vec<String>,
    /// The number of ignored directives that are at their default.
    pub(super) defaults: usize,
}

impl Plan {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir, ..Self::default() }
    }

    pub(super) fn set(&mut self, name: &'static str, value: toml::Value) {
        self.settings.push((name, value));
    }

    /// Sets an absolute path, because a node resolves others against its working directory.
    pub(super) fn set_path(&mut self, name: &'static str, path: &Path) -> Result<(), Failure> {
        let path = path::absolute(path)?;
        let text = path.to_str().ok_or_else(|| Failure::Usage(format!("{}: the path is not UTF-8", path.display())))?;
        self.set(name, text.into());
        Ok(())
    }

    /// The value of a setting that is a string.
    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        self.settings.iter().find(|(known, _)| *known == name)?.1.as_str()
    }

    /// Adds a file that only its owner may read, and returns its path.
    pub(super) fn add_secret(&mut self, name: &'static str, content: Vec<u8>) -> PathBuf {
        self.secrets.push((name, content));
        self.dir.join(name)
    }

    pub(super) fn has_users(&self) -> bool {
        self.secrets.iter().any(|(name, _)| *name == USERS_FILE)
    }

    pub(super) fn report(&mut self, severity: Severity, subject: &str, text: &str) {
        self.findings.push((severity, format!("{subject}: {text}")));
    }

    pub(super) fn report_at(&mut self, severity: Severity, directive: &Directive, text: &str) {
        self.report(severity, &format!("{}: {}", directive.place, directive.name), text);
    }

    pub(super) fn is_serious(&self) -> bool {
        self.findings.iter().any(|(severity, _)| *severity == Severity::Serious)
    }

    /// The name and content of each file.
    pub(super) fn files(&self) -> Vec<(&'static str, Vec<u8>)> {
        let mut text = "# Written by `trellis-cli import-config`. `trellis --help` lists all settings.\n".to_owned();
        for (name, value) in &self.settings {
            let _ = writeln!(text, "{name} = {value}");
        }
        [vec![(CONFIG_FILE, text.into_bytes())], self.secrets.clone()].concat()
    }

    /// The lines of the report. The most important come last, where a terminal still shows them.
    pub(super) fn summary(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.defaults > 0 {
            lines.push(format!("Ignored {} directives that are at Redis's default.", self.defaults));
        }
        if !self.tuning.is_empty() {
            lines.push(format!("Ignored, because they only tune Redis or its process: {}.", self.tuning.join(", ")));
        }

        for (wanted, title) in [
            (Severity::Notice, "Different in Trellis:"),
            (Severity::Serious, "Not carried over, and affecting access or durability:"),
        ] {
            let found = self.findings.iter().filter(|(severity, _)| *severity == wanted);
            let found: Vec<String> = found.map(|(_, text)| format!("  {text}")).collect();
            if !found.is_empty() {
                lines.extend([vec![String::new(), title.to_owned()], found].concat());
            }
        }
        lines
    }
}
