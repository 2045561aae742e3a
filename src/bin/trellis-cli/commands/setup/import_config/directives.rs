//! Typed access to the directives of one server. Reading a directive removes it, so the rest was not carried over.

use std::path::{Path, PathBuf};

use trellis::config::quantity::parse_size;

use crate::failure::Failure;
use crate::formats::redis_files::{Directive, RedisConfig};

pub(super) struct Directives {
    config: RedisConfig,
    /// The name of the main file.
    pub(super) file: String,
}

impl Directives {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let config = RedisConfig::read(path)?;
        let file = path.display().to_string();
        // A failed copy would otherwise become a configuration without a password.
        if config.directives.is_empty() {
            return Err(Failure::Usage(format!("{file}: the file has no directives")));
        }
        Ok(Self { config, file })
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.config.directives.iter().any(|directive| directive.name == name)
    }

    /// Removes the directives with any of these names.
    pub(super) fn take_all(&mut self, names: &[&str]) -> Vec<Directive> {
        self.config.directives.extract_if(.., |directive| names.contains(&directive.name.as_str())).collect()
    }

    /// Removes the directives with any of these names, and returns the last, which is the one in effect.
    pub(super) fn take(&mut self, names: &[&str]) -> Option<Directive> {
        self.take_all(names).pop()
    }

    /// Like [`Self::take`], but an empty value counts as absent.
    pub(super) fn take_nonempty(&mut self, names: &[&str]) -> Result<Option<Directive>, Failure> {
        let Some(directive) = self.take(names) else { return Ok(None) };
        Ok((!directive.value()?.is_empty()).then_some(directive))
    }

    /// Returns one of `choices`. The first is Redis's default.
    pub(super) fn choice(&mut self, name: &str, choices: &[&'static str]) -> Result<&'static str, Failure> {
        let Some(directive) = self.take(&[name]) else { return Ok(choices[0]) };
        let given = directive.text()?;
        let found = choices.iter().find(|choice| choice.eq_ignore_ascii_case(given));
        found.copied().ok_or_else(|| directive.invalid(&format!("expected one of {}", choices.join(", "))))
    }

    pub(super) fn number(&mut self, names: &[&str], max: u32) -> Result<Option<u32>, Failure> {
        let Some(directive) = self.take(names) else { return Ok(None) };
        match directive.text()?.parse() {
            Ok(number) if number <= max => Ok(Some(number)),
            _ => Err(directive.invalid(&format!("expected a whole number from 0 to {max}"))),
        }
    }

    pub(super) fn port(&mut self, name: &str, default: u32) -> Result<u32, Failure> {
        Ok(self.number(&[name], u16::MAX.into())?.unwrap_or(default))
    }

    /// A size in bytes. Redis has no fractions, so `1.000mb` is refused rather than guessed.
    pub(super) fn size(&mut self, name: &str) -> Result<Option<u64>, Failure> {
        let Some(directive) = self.take(&[name]) else { return Ok(None) };
        let size = Some(directive.text()?).filter(|text| !text.contains('.')).and_then(parse_size);
        size.map(Some)
            .ok_or_else(|| directive.invalid("expected a whole number of bytes, or with k, kb, m, mb, g or gb"))
    }

    /// The existing file that a directive names.
    pub(super) fn path(&self, directive: &Directive) -> Result<PathBuf, Failure> {
        self.config.file(directive)
    }

    pub(super) fn into_rest(self) -> Vec<Directive> {
        self.config.directives
    }
}
