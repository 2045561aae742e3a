//! Checks, repairs and backs up the data directory of a stopped node.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;

use trellis::actors::offline::{BackupPart, StoredData};

use crate::archive::folder_at;
use crate::archive::writer::Writer;
use crate::failure::Failure;
use crate::output::terminal::{confirm, escape, line, report, shell_word};

#[derive(Debug, Subcommand)]
pub(crate) enum Disk {
    /// Print what a directory holds; exits 1 if a file is damaged
    Check {
        /// A data directory, or a folder in its set-aside/
        dir: PathBuf,
    },
    /// Set damaged files aside, and keep the data that is still usable
    ///
    /// Says what would be lost, and asks first.
    Repair {
        /// A data directory, or a folder in its set-aside/
        dir: PathBuf,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Write what a directory holds as a backup for `restore`
    ///
    /// Includes the Raft log entries beyond the recorded commit index. Changes nothing in DIR.
    Backup {
        /// A data directory, or a folder in its set-aside/
        dir: PathBuf,
        /// A new or empty directory, or s3://BUCKET/PREFIX
        out: PathBuf,
    },
}

impl Disk {
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self {
            Self::Check { dir } => check(&dir),
            Self::Repair { dir, yes } => repair(&dir, yes),
            Self::Backup { dir, out } => back_up(&dir, &out),
        }
    }
}

fn failure(dir: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::Request(format!("trellis-cli: {}: {reason}", dir.display()))
}

fn print(label: &str, text: &str) -> Result<(), Failure> {
    line(&format!("{label:<13} {}", escape(text.as_bytes())))
}

fn print_all(label: &str, lines: &[String]) -> Result<(), Failure> {
    for text in lines {
        print(label, text)?;
    }
    Ok(())
}

fn check(dir: &Path) -> Result<(), Failure> {
    let failed = |error| failure(dir, error);
    let mut data = StoredData::read(dir, &std::env::temp_dir(), false).map_err(failed)?;
    let summary = data.summary().map_err(failed)?;
    let damage = data.damage();

    let printed = print_contents(&data, &summary);

    if damage.is_empty() {
        return printed.and_then(|()| print("damage", "none"));
    }
    // The exit code must show the damage, even if the reader has closed the pipe.
    let _ = print_all("damage", &damage);
    Err(failure(dir, format!("{}; `trellis-cli disk repair {}` says what can be kept", damage[0], shell_word(dir))))
}

fn print_contents(data: &StoredData, summary: &[(&str, String)]) -> Result<(), Failure> {
    for (label, text) in summary {
        print(label, text)?;
    }
    print_all("incomplete", &data.omissions())?;
    print_all("note", &data.notes())
}

fn repair(dir: &Path, is_confirmed: bool) -> Result<(), Failure> {
    let failed = |error| failure(dir, error);
    let data = StoredData::read(dir, &std::env::temp_dir(), true).map_err(failed)?;
    let damage = data.damage();
    if damage.is_empty() {
        return line("no file is damaged, so nothing was changed");
    }

    let losses = data.losses().map_err(failed)?;
    // A closed pipe would otherwise count as success.
    print_all("damage", &damage).and_then(|()| print_all("repair", &losses)).map_err(|error| failure(dir, error))?;
    if !is_confirmed {
        confirm("The damaged files are kept in set-aside/. Type `yes` to repair the directory:", "yes")?;
    }

    let folder = data.repair().map_err(failed)?;
    line(&format!("repaired; the original files are in {}", folder.display()))
}

/// Returns true if `out`, which need not exist, is in `dir`.
fn is_inside(out: &Path, dir: &Path) -> io::Result<bool> {
    let out = std::path::absolute(out)?;
    let dir = dir.canonicalize()?;
    Ok(out.ancestors().find_map(|path| path.canonicalize().ok()).is_some_and(|path| path.starts_with(dir)))
}

fn back_up(dir: &Path, out: &Path) -> Result<(), Failure> {
    let failed = |error| failure(dir, error);
    let unusable = |error: io::Error| Failure::Usage(error.to_string());
    let folder = folder_at(out).map_err(unusable)?;
    if !folder.is_remote() && is_inside(out, dir).map_err(failed)? {
        return Err(Failure::Usage(format!("{}: the backup must be outside {}", out.display(), dir.display())));
    }

    let scratch = if folder.is_remote() { std::env::temp_dir() } else { out.to_owned() };
    let mut writer = Some(Writer::create(folder).map_err(unusable)?);
    let mut data = StoredData::read(dir, &scratch, false).map_err(failed)?;
    if !data.allows_backup() {
        let advice = "copy the directory, run `trellis-cli disk repair` on the copy, and back that up";
        return Err(failure(dir, format!("{}; {advice}", data.damage().join("; "))));
    }

    let summary = data.summary().map_err(failed)?;
    let mut warnings = data.omissions();
    let mut add = |part| {
        let to = writer.take().expect("no part follows an error");
        writer = Some(match part {
            BackupPart::Entries(entries, count) => to.add_encoded(&entries, count)?,
            BackupPart::Records(records) => to.add_records(&records)?,
            BackupPart::Blob(hash, chunks) => to.add_blob(hash, &chunks)?,
            BackupPart::Warning(warning) => {
                warnings.push(warning);
                to
            }
        });
        Ok(())
    };
    data.back_up(&mut add).map_err(failed)?;
    writer.expect("there was no error").finish()?;

    for warning in &warnings {
        report(format_args!("warning: the backup is incomplete: {warning}"));
    }
    let field = |name| summary.iter().find(|(label, _)| *label == name).map_or("", |(_, text)| text);
    Ok(writeln!(io::stderr(), "saved {} keys; newest write: {}", field("keys"), field("newest write"))?)
}
