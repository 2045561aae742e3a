//! The text of the settings that a user has given, by their names in the table.

use std::collections::BTreeMap;

/// The program and arguments of each command that `exec` routes may run, by name.
pub(crate) type Commands = BTreeMap<String, Vec<String>>;

/// The settings of the command line and environment, of the file, or of both.
#[derive(Debug, Default)]
pub(crate) struct Unparsed {
    /// A setting that is not a list has exactly one value.
    values: BTreeMap<String, Vec<String>>,
    /// The file's `[commands]`.
    pub(super) commands: Commands,
    /// The name and JSON definition of each `[[keyspace]]` of the file.
    pub(crate) keyspaces: Vec<(String, String)>,
}

impl Unparsed {
    /// The value of a setting. Those of a list are joined with commas.
    pub(crate) fn text(&self, name: &str) -> Option<String> {
        self.values.get(name).map(|values| values.join(","))
    }

    pub(crate) fn list(&self, name: &str) -> Option<Vec<String>> {
        self.values.get(name).cloned()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Returns true if a switch has a valid value that turns it on.
    pub(crate) fn is_on(&self, name: &'static str) -> bool {
        self.text(name).is_some_and(|text| super::switch(name, &text) == Ok(true))
    }

    pub(crate) fn set(&mut self, name: &str, values: Vec<String>) {
        self.values.insert(name.to_owned(), values);
    }

    /// Replaces each setting that `flags` has. Lists are not merged.
    pub(crate) fn override_with(&mut self, flags: Self) {
        self.values.extend(flags.values);
    }
}
