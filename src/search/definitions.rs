//! All definitions in the catalog, and the commands that change them.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::args::{Args, shown, unsupported};
use super::definition::{Definition, Stored};
use super::limits::{INDEXES_MAX, NAME_BYTES_MAX};
use crate::base::error::ErrorText;
use crate::protocol::catalog::{Catalog, Change, Section};
use crate::protocol::record;

/// A node's current definitions, which its stores follow.
pub(crate) type SharedDefinitions = Arc<ArcSwap<Definitions>>;

#[derive(Debug, Default)]
pub(crate) struct Definitions {
    /// That of the catalog's section.
    pub(crate) revision: u64,
    by_name: BTreeMap<String, Arc<Definition>>,
    by_alias: BTreeMap<String, Arc<Definition>>,
    /// The names of the definitions that this release cannot read. They stay in the catalog.
    pub(crate) unreadable: Vec<String>,
}

impl Definitions {
    /// The definitions in `catalog`. Those that have not changed are shared with `self`.
    pub(crate) fn updated(&self, catalog: &Catalog) -> Self {
        let mut updated = Self { revision: catalog.revision(Section::Indexes), ..Self::default() };
        for (name, value) in catalog.iter(Section::Indexes) {
            let parse = |stored: Stored| match self.by_name.get(name) {
                Some(known) if known.stored == stored => Some(known.clone()),
                _ => Definition::new(name, stored).ok().map(Arc::new),
            };
            let Some(definition) = record::decode(value).and_then(parse) else {
                updated.unreadable.push(name.to_owned());
                continue;
            };

            for alias in &definition.stored.aliases {
                updated.by_alias.insert(alias.clone(), definition.clone());
            }
            updated.by_name.insert(name.to_owned(), definition);
        }
        updated
    }

    /// One index named `index`, from the arguments of `FT.CREATE` and of each `FT.ALTER`, split at spaces.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(crate) fn single(id: u64, commands: &[&str]) -> Self {
        let split = |line: &&str| line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let stored = Stored { id, commands: commands.iter().map(split).collect(), aliases: Vec::new() };
        let definition = Arc::new(Definition::new("index", stored).expect("the definition is valid"));
        Self { revision: definition.revision, by_name: [("index".into(), definition)].into(), ..Self::default() }
    }

    /// Finds an index by its name or an alias.
    pub(crate) fn get(&self, name: &[u8]) -> Option<&Arc<Definition>> {
        let name = str::from_utf8(name).ok()?;
        self.by_name.get(name).or_else(|| self.by_alias.get(name))
    }

    /// In the order of their names.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Definition>> {
        self.by_name.values()
    }

    /// Libraries recognize these texts.
    pub(crate) fn not_found(command: &str, name: &[u8]) -> ErrorText {
        match command {
            "ft.search" | "ft.aggregate" | "ft.cursor" => format!("{}: no such index", shown(name)).into(),
            "ft.dropindex" => "Unknown Index name".into(),
            _ => "Unknown index name".into(),
        }
    }
}

/// A command that changes the definitions.
#[derive(Debug)]
pub(crate) enum Edit {
    Create(Box<Definition>),
    Alter {
        index: Bytes,
        fields: Vec<Bytes>,
    },
    Drop(Bytes),
    /// `FLUSHALL`.
    DropAll,
    SetAlias {
        alias: String,
        index: Bytes,
        may_move: bool,
    },
    DeleteAlias(String),
}

fn valid_name(name: &[u8]) -> Result<String, ErrorText> {
    let name = str::from_utf8(name).ok().filter(|name| name.len() <= NAME_BYTES_MAX);
    Ok(name.ok_or_else(|| format!("ERR a name must be UTF-8, and have at most {NAME_BYTES_MAX} bytes"))?.to_owned())
}

/// Copies the arguments out of the connection's buffer.
fn owned(args: &[Bytes]) -> Vec<Bytes> {
    args.iter().map(|arg| Bytes::copy_from_slice(arg)).collect()
}

fn change(name: &str, stored: Option<&Stored>) -> Change {
    Change {
        section: Section::Indexes,
        name: name.to_owned(),
        value: stored.map(|stored| record::encode(stored).into()),
    }
}

impl Edit {
    /// `args` follow the command's name, and match its arity. `id` is a random number.
    pub(crate) fn parse(command: &str, args: &[Bytes], id: u64) -> Result<Self, ErrorText> {
        let first = &args[0];
        let mut rest = Args(&args[1..]);

        Ok(match command {
            "ft.create" => {
                let stored = Stored { id, commands: vec![owned(rest.0)], aliases: Vec::new() };
                Self::Create(Box::new(Definition::new(&valid_name(first)?, stored)?))
            }
            "ft.alter" if rest.take_if("SKIPINITIALSCAN") => return Err(unsupported("SKIPINITIALSCAN")),
            "ft.alter" if rest.take_if("SCHEMA") && rest.take_if("ADD") => {
                Self::Alter { index: first.clone(), fields: owned(rest.0) }
            }
            "ft.alter" => return Err("ALTER must be followed by SCHEMA ADD".into()),
            "ft.dropindex" => Self::Drop(first.clone()),
            "ft.aliasdel" => Self::DeleteAlias(valid_name(first)?),
            _ => {
                Self::SetAlias { alias: valid_name(first)?, index: args[1].clone(), may_move: command != "ft.aliasadd" }
            }
        })
    }

    /// The changes to a catalog that has these definitions. `authorize` must accept every index that they concern.
    pub(crate) fn changes(
        &self,
        current: &Definitions,
        authorize: &dyn Fn(&Definition) -> Result<(), ErrorText>,
    ) -> Result<Vec<Change>, ErrorText> {
        let find = |command, name: &[u8]| -> Result<_, ErrorText> {
            let definition = current.get(name).ok_or_else(|| Definitions::not_found(command, name))?;
            authorize(definition)?;
            Ok((&definition.name, definition.stored.clone()))
        };
        let without_alias = |alias: &str| -> Result<Change, ErrorText> {
            let owner = current.by_alias.get(alias).ok_or("Alias does not exist")?;
            let (name, mut stored) = find("", owner.name.as_bytes())?;
            stored.aliases.retain(|other| other != alias);
            Ok(change(name, Some(&stored)))
        };

        Ok(match self {
            Self::Create(new) => {
                let existing = current.get(new.name.as_bytes());
                if existing.is_some_and(|existing| existing.id() == new.id()) {
                    // An earlier attempt has succeeded.
                    return Ok(Vec::new());
                }
                if existing.is_none() && current.by_name.len() >= INDEXES_MAX {
                    return Err(format!("ERR a cluster may have at most {INDEXES_MAX} indexes").into());
                }
                if existing.is_some() || current.unreadable.contains(&new.name) {
                    return Err("Index already exists".into());
                }

                authorize(new)?;
                vec![change(&new.name, Some(&new.stored))]
            }
            Self::Alter { index, fields } => {
                let (name, mut stored) = find("ft.alter", index)?;
                stored.commands.push(fields.clone());
                let validated = Definition::new(name, stored)?;
                vec![change(name, Some(&validated.stored))]
            }
            Self::Drop(index) => {
                let (name, _) = find("ft.dropindex", index)?;
                vec![change(name, None)]
            }
            Self::DropAll => current.by_name.keys().map(|name| change(name, None)).collect(),
            Self::SetAlias { alias, index, may_move } => {
                let (name, mut stored) = find("ft.aliasadd", index)?;
                let is_taken = current.by_alias.contains_key(alias);
                if (is_taken && !may_move) || current.by_name.contains_key(alias) {
                    return Err("Alias already exists".into());
                }

                if !stored.aliases.contains(alias) {
                    stored.aliases.push(alias.clone());
                }
                let addition = change(name, Some(&stored));
                // The removal comes first, because both changes may be to the same index.
                if is_taken { vec![without_alias(alias)?, addition] } else { vec![addition] }
            }
            Self::DeleteAlias(alias) => vec![without_alias(alias)?],
        })
    }
}
