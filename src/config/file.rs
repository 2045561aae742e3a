//! Deserializes the configuration file: the settings of the table, `[commands]` and `[[keyspace]]`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::LazyLock;

use serde::Deserialize;
use serde::de::{Deserializer, Error, MapAccess, Visitor};

use super::Unparsed;
use super::settings::Scalar;
use super::table::{Setting, Syntax, in_file_order};

/// All valid keys, for the error that lists them.
static KEYS: LazyLock<Vec<&str>> = LazyLock::new(|| {
    let settings = in_file_order().into_iter().map(|setting| setting.name);
    settings.chain(["commands", "keyspace"]).collect()
});

impl<'de> Deserialize<'de> for Unparsed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(FileVisitor)
    }
}

struct FileVisitor;

impl<'de> Visitor<'de> for FileVisitor {
    type Value = Unparsed;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table of settings")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Unparsed, A::Error> {
        let mut file = Unparsed::default();
        while let Some(key) = map.next_key()? {
            match key {
                Key::Setting(setting) => {
                    let values = match setting.syntax {
                        Syntax::Value(_) | Syntax::Switch | Syntax::Port => vec![map.next_value::<Scalar>()?.0],
                        Syntax::List(_) => map.next_value::<List>()?.into_vec(),
                        Syntax::Seeds => map.next_value()?,
                    };
                    file.set(setting.name, values);
                }
                Key::Commands => {
                    let commands: BTreeMap<CommandName, Vec<String>> = map.next_value()?;
                    file.commands = commands.into_iter().map(|(name, argv)| (name.0, argv)).collect();
                }
                Key::Keyspace => file.keyspaces = map.next_value::<Keyspaces>()?.0,
            }
        }
        Ok(file)
    }
}

/// A top-level key. An unknown key fails here, so that the error has its line number.
enum Key {
    Setting(&'static Setting),
    Commands,
    Keyspace,
}

impl<'de> Deserialize<'de> for Key {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match String::deserialize(deserializer)?.as_str() {
            "commands" => Ok(Self::Commands),
            "keyspace" => Ok(Self::Keyspace),
            name => Setting::named(name).map(Self::Setting).ok_or_else(|| Error::unknown_field(name, &KEYS)),
        }
    }
}

#[derive(Deserialize)]
#[serde(untagged, expecting = "expected a string or an array of strings")]
enum List {
    One(String),
    Many(Vec<String>),
}

impl List {
    fn into_vec(self) -> Vec<String> {
        match self {
            Self::One(text) => vec![text],
            Self::Many(texts) => texts,
        }
    }
}

/// Returns true if `name` is that of a setting, with hyphens or underscores.
fn is_setting(name: &str) -> bool {
    Setting::named(&name.replace('_', "-")).is_some()
}

/// A name under `[commands]`. A setting that follows that header would silently become a command.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CommandName(String);

impl<'de> Deserialize<'de> for CommandName {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        // A command could be named `mode` before that was a setting.
        if name != "mode" && is_setting(&name) {
            return Err(Error::custom(format!("`{name}` is a setting, not a command: move it above [commands]")));
        }
        Ok(Self(name))
    }
}

/// A `[[keyspace]]` table. Its other fields are those of the HTTP API.
#[derive(Deserialize)]
struct KeyspaceTable {
    name: String,
    #[serde(flatten)]
    fields: serde_json::Map<String, serde_json::Value>,
}

/// The `[[keyspace]]` tables, as names and JSON.
struct Keyspaces(Vec<(String, String)>);

impl<'de> Deserialize<'de> for Keyspaces {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let tables = Vec::<KeyspaceTable>::deserialize(deserializer)?;
        // `consistency` and `mode` are both settings and fields.
        let is_misplaced = |name: &&String| !matches!(name.as_str(), "consistency" | "mode") && is_setting(name);
        match tables.iter().flat_map(|table| table.fields.keys()).find(is_misplaced) {
            Some(name) => Err(Error::custom(format!("`{name}` is a setting of the node: move it above [[keyspace]]"))),
            None => Ok(Self(tables.into_iter().map(KeyspaceTable::into_json).collect())),
        }
    }
}

impl KeyspaceTable {
    fn into_json(self) -> (String, String) {
        (self.name, serde_json::Value::Object(self.fields).to_string())
    }
}
