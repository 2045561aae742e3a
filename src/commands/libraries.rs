//! Function libraries: their header, their form in the catalog, the rules for changing them, and their descriptions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::eval::{Script, Sha};
use super::functions::{Policy, quoting};
use super::{ErrorText, is};
use crate::base::glob;
use crate::protocol::catalog::{Catalog, Change, Section};
use crate::protocol::rdb::{Target, Writer, functions as payload};
use crate::protocol::record;
use crate::protocol::resp::inline;
use crate::protocol::resp::value::Value;

/// The flags of a function. Each is stored as the bit at its position, so only append.
pub(crate) const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];
const NO_WRITES: u8 = 1;

/// Redis uses this text for the names of functions too.
pub(crate) const INVALID_NAME: &str =
    "ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";
const INVALID_HEADER: &str = "ERR Invalid library metadata";

/// Returns the name of a library or function, if it is valid.
pub(crate) fn valid_name(name: &[u8]) -> Option<&str> {
    let is_valid = !name.is_empty() && name.iter().all(|byte| byte.is_ascii_alphanumeric() || *byte == b'_');
    str::from_utf8(name).ok().filter(|_| is_valid)
}

/// Returns the name in a library's first line, such as `#!lua name=billing`.
pub(crate) fn parse_header(source: &[u8]) -> Result<String, ErrorText> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".into());
    }
    let line = &source[..memchr::memchr(b'\n', source).ok_or(INVALID_HEADER)?];
    let words = inline::split(line).map_err(|_| INVALID_HEADER)?;
    let mut name = None;
    for word in &words[1..] {
        match word.split_at_checked("name=".len()).filter(|(key, _)| is(key, "name=")) {
            Some((_, value)) if name.is_none() => name = Some(value),
            Some(_) => return Err("ERR Invalid metadata value, name argument was given multiple times".into()),
            None => return Err(quoting("ERR Invalid metadata value given: ", word, "")),
        }
    }
    let name = valid_name(name.ok_or("ERR Library name was not given")?).ok_or(INVALID_NAME)?;
    let engine = &words[0][2..];
    if is(engine, "lua") { Ok(name.into()) } else { Err(quoting("ERR Engine '", engine, "' not found")) }
}

pub(crate) fn already_exists(library: &str) -> ErrorText {
    format!("ERR Library '{library}' already exists").into()
}

/// A function as its library registers it.
#[derive(Serialize, Deserialize)]
pub(crate) struct Function {
    pub(crate) name: String,
    pub(crate) description: Option<Bytes>,
    /// A bit for each of [`FLAGS`].
    pub(crate) flags: u8,
}

/// A library that is known to load.
pub(crate) struct Library {
    pub(crate) name: String,
    pub(crate) sha: Sha,
    pub(crate) source: Bytes,
    pub(crate) functions: Vec<Function>,
}

impl Library {
    /// The value in the catalog. It has the functions, so that other nodes need not run the library to know them.
    fn encode(&self) -> Bytes {
        record::encode(&(Bytes::copy_from_slice(&self.sha), &self.source, &self.functions)).into()
    }

    pub(crate) fn decode(name: &str, value: &Bytes) -> Option<Self> {
        let (sha, source, functions): (&[u8], &[u8], _) = record::decode(value)?;
        Some(Self { name: name.into(), sha: sha.try_into().ok()?, source: value.slice_ref(source), functions })
    }

    fn describe(&self, with_code: bool) -> Value {
        let mut fields = vec![
            (Value::bulk("library_name"), Value::Bulk(self.name.clone().into())),
            (Value::bulk("engine"), Value::bulk("LUA")),
            (Value::bulk("functions"), Value::Array(self.functions.iter().map(Function::describe).collect())),
        ];
        if with_code {
            fields.push((Value::bulk("library_code"), Value::Bulk(self.source.clone())));
        }
        Value::Map(fields)
    }
}

impl Function {
    fn describe(&self) -> Value {
        let flags = FLAGS.into_iter().enumerate().filter(|(bit, _)| self.flags & (1_u8 << *bit) != 0);
        Value::Map(vec![
            (Value::bulk("name"), Value::Bulk(self.name.clone().into())),
            (Value::bulk("description"), self.description.clone().map_or(Value::Null, Value::Bulk)),
            (Value::bulk("flags"), Value::Set(flags.map(|(_, flag)| Value::simple(flag)).collect())),
        ])
    }
}

/// A change that a client requests.
pub(crate) enum Edit {
    Load(Library, Policy),
    Restore(Vec<Library>, Policy),
    Delete(String),
}

impl Edit {
    /// The reply after success.
    pub(crate) fn reply(&self) -> Value {
        if let Self::Load(library, _) = self { Value::Bulk(library.name.clone().into()) } else { Value::OK }
    }

    /// The libraries that the edit adds.
    fn added(&self) -> &[Library] {
        match self {
            Self::Load(library, _) => std::slice::from_ref(library),
            Self::Restore(libraries, _) => libraries,
            Self::Delete(_) => &[],
        }
    }

    /// Returns true if the edit adds or deletes this library by name.
    pub(crate) fn names(&self, name: &str) -> bool {
        matches!(self, Self::Delete(deleted) if deleted == name) || self.added().iter().any(|added| added.name == name)
    }

    /// Returns the changes of the catalog. `is_repeat` says whether the client may just have changed a library through
    /// another node. It is then no error that the change is already there.
    pub(crate) fn changes(
        &self,
        catalog: &Catalog,
        is_repeat: &dyn Fn(&str) -> bool,
    ) -> Result<Vec<Change>, ErrorText> {
        let change = |name: &str, value| Change { section: Section::Libraries, name: name.into(), value };
        let (policy, quote) = match self {
            Self::Load(_, policy) => (*policy, "'"),
            Self::Restore(_, policy) => (*policy, ""),
            Self::Delete(name) if catalog.get(Section::Libraries, name).is_some() || is_repeat(name) => {
                return Ok(vec![change(name, None)]);
            }
            Self::Delete(_) => return Err("ERR Library not found".into()),
        };

        let mut added = Libraries::default();
        let mut values = BTreeMap::new();
        for library in self.added() {
            if values.insert(Bytes::from(library.name.clone()), library.encode()).is_some() {
                return Err(already_exists(&library.name));
            }
            added.require_new_functions(library)?;
            added.index(library);
        }

        let mut changes = Vec::new();
        let mut kept = Libraries::default();
        for (name, value) in catalog.iter(Section::Libraries) {
            match (policy, values.get(name.as_bytes())) {
                (Policy::Flush, _) => changes.push(change(name, None)),
                (Policy::Append, Some(new)) if !is_repeat(name) || new != value => {
                    return Err(format!("ERR Library {quote}{name}{quote} already exists").into());
                }
                (_, Some(_)) => {}
                (_, None) => {
                    if let Some(library) = &Library::decode(name, value) {
                        kept.index(library);
                    }
                }
            }
        }

        for library in self.added() {
            kept.require_new_functions(library)?;
            changes.push(change(&library.name, Some(library.encode())));
        }
        Ok(changes)
    }
}

/// The libraries of a catalog.
#[derive(Default)]
pub(crate) struct Libraries {
    /// The catalog's revision.
    pub(crate) revision: u64,
    all: Vec<Library>,
    /// By lower-case name.
    functions: BTreeMap<String, Arc<Script>>,
}

impl Libraries {
    pub(crate) fn of(catalog: &Catalog) -> Self {
        let mut libraries = Self { revision: catalog.revision(Section::Libraries), ..Self::default() };
        for library in catalog.iter(Section::Libraries).filter_map(|(name, value)| Library::decode(name, value)) {
            libraries.index(&library);
            libraries.all.push(library);
        }
        libraries
    }

    fn index(&mut self, library: &Library) {
        for function in &library.functions {
            let script = Script {
                sha: library.sha,
                source: library.source.clone(),
                function: Some(function.name.clone()),
                declares_writes: Some(function.flags & NO_WRITES == 0),
            };
            self.functions.insert(function.name.to_ascii_lowercase(), Arc::new(script));
        }
    }

    fn require_new_functions(&self, library: &Library) -> Result<(), ErrorText> {
        match library.functions.iter().find(|function| self.function(function.name.as_bytes()).is_some()) {
            Some(function) => Err(format!("ERR Function {} already exists", function.name).into()),
            None => Ok(()),
        }
    }

    /// Finds a function, ignoring case.
    pub(crate) fn function(&self, name: &[u8]) -> Option<Arc<Script>> {
        let name = str::from_utf8(name).ok()?;
        self.functions.get(name).or_else(|| self.functions.get(&name.to_ascii_lowercase())).cloned()
    }

    /// The reply to `FUNCTION LIST`. The pattern ignores case.
    pub(crate) fn list(&self, pattern: Option<&[u8]>, with_code: bool) -> Value {
        let pattern = pattern.unwrap_or(b"*").to_ascii_lowercase();
        let matches = |library: &&Library| glob::matches(&pattern, library.name.to_ascii_lowercase().as_bytes());
        Value::Array(self.all.iter().filter(matches).map(|library| library.describe(with_code)).collect())
    }

    /// The reply to `FUNCTION DUMP`.
    pub(crate) fn dump(&self) -> Value {
        Value::Bulk(payload::encode(&self.all.iter().map(|library| &library.source[..]).collect::<Vec<_>>()))
    }

    /// An RDB file with the libraries and no keys.
    pub(crate) fn to_rdb(&self) -> Vec<u8> {
        let write = || {
            let mut file = Writer::new(Vec::new(), Target::Redis7)?;
            for library in &self.all {
                file.library(&library.source)?;
            }
            file.finish()
        };
        write().expect("writing to a vector cannot fail")
    }

    /// The reply to `FUNCTION STATS`.
    pub(crate) fn stats(&self, running: Option<Running>) -> Value {
        let counts = Value::Map(vec![
            (Value::bulk("libraries_count"), Value::Int(self.all.len() as i64)),
            (Value::bulk("functions_count"), Value::Int(self.functions.len() as i64)),
        ]);
        let running = running.map_or(Value::Null, |Running { name, command, duration_ms }| {
            Value::Map(vec![
                (Value::bulk("name"), Value::Bulk(name)),
                (Value::bulk("command"), Value::Array(command.into_iter().map(Value::Bulk).collect())),
                (Value::bulk("duration_ms"), Value::Int(duration_ms.cast_signed())),
            ])
        });
        Value::Map(vec![
            (Value::bulk("running_script"), running),
            (Value::bulk("engines"), Value::Map(vec![(Value::bulk("LUA"), counts)])),
        ])
    }
}

/// A call in progress, as `FUNCTION STATS` shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Running {
    pub(crate) name: Bytes,
    pub(crate) command: Vec<Bytes>,
    pub(crate) duration_ms: u64,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::eval::sha1_hex;

    fn library(name: &str, functions: &str) -> Library {
        let source = Bytes::from(format!("{name} {functions}"));
        let functions = functions.split(' ').map(|name| Function { name: name.into(), description: None, flags: 0 });
        Library { name: name.into(), sha: sha1_hex(&source), source, functions: functions.collect() }
    }

    /// Applies the edit to a catalog with two libraries. Returns the sources or the error.
    fn outcome(edit: &Edit, is_repeat: bool) -> String {
        let apply = |catalog: Catalog, edit: &Edit| {
            let changes = edit.changes(&catalog, &|_| is_repeat)?;
            Ok::<_, ErrorText>(catalog.apply(changes, 1, 1).unwrap().unwrap_or(catalog))
        };
        let initial = Edit::Restore(vec![library("a", "f g"), library("b", "h")], Policy::Append);
        let texts = match apply(Catalog::default(), &initial).and_then(|catalog| apply(catalog, edit)) {
            Ok(catalog) => Libraries::of(&catalog).all.into_iter().map(|library| library.source).collect(),
            Err(error) => vec![error.0],
        };
        String::from_utf8(texts.join(&b", "[..])).unwrap()
    }

    #[test]
    fn names_of_libraries_and_functions_stay_unique() {
        use {Edit::*, Policy::*};
        for (edit, expected) in [
            (Load(library("A", "i"), Append), "A i, a f g, b h"),
            (Load(library("a", "f g"), Append), "ERR Library 'a' already exists"),
            (Load(library("a", "g"), Replace), "a g, b h"),
            (Load(library("a", "H"), Replace), "ERR Function H already exists"),
            (Restore(vec![library("b", "i")], Append), "ERR Library b already exists"),
            (Restore(vec![library("a", "h"), library("b", "f")], Replace), "a h, b f"),
            (Restore(vec![library("c", "i"), library("c", "j")], Replace), "ERR Library 'c' already exists"),
            (Restore(vec![library("c", "i"), library("d", "i")], Flush), "ERR Function i already exists"),
            (Restore(vec![library("b", "f")], Flush), "b f"),
            (Delete("a".into()), "b h"),
            (Delete("A".into()), "ERR Library not found"),
        ] {
            assert_eq!(outcome(&edit, false), expected);
        }
    }

    #[test]
    fn a_repeat_succeeds_only_if_it_has_the_same_result() {
        assert_eq!(outcome(&Edit::Load(library("b", "h"), Policy::Append), true), "a f g, b h");
        assert_eq!(outcome(&Edit::Load(library("b", "i"), Policy::Append), true), "ERR Library 'b' already exists");
        assert_eq!(outcome(&Edit::Delete("c".into()), true), "a f g, b h");
    }
}
