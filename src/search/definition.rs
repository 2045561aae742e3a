//! The definition of an index: the arguments of `FT.CREATE` and `FT.ALTER`, parsed.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::args::{Args, bad, keyword, shown, unsupported};
use super::expression::Expression;
use super::limits::{FIELDS_MAX, PREFIXES_MAX, TEXT_FIELDS_MAX};
use super::text::{Language, StopWords};
use super::vector::Spec;
use crate::base::error::ErrorText;
use crate::protocol::record;
use crate::types::collection::CollectionType;
use crate::types::json::path::{self, Step};

/// What the catalog has under an index's name. This is a stored format, so later releases must accept these arguments.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Stored {
    /// Random. It tells the index from an earlier one of its name.
    pub(super) id: u64,
    /// The arguments after the name in `FT.CREATE`, and then those after `SCHEMA ADD` in each `FT.ALTER`.
    pub(super) commands: Vec<Vec<Bytes>>,
    pub(super) aliases: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(super) stored: Stored,
    /// Identifies the index with its current fields.
    pub(crate) revision: u64,
    /// Hashes or JSON documents.
    pub(crate) key_type: CollectionType,
    /// The empty prefix stands for all keys.
    pub(crate) prefixes: Vec<Bytes>,
    pub(super) filter: Option<Filter>,
    pub(super) language: Language,
    pub(super) score: f64,
    pub(super) score_field: Option<Path>,
    pub(super) stop_words: StopWords,
    /// The given ones of [`OPTIONS`].
    pub(super) options: Vec<&'static str>,
    pub(super) fields: Vec<Field>,
}

/// Only the first has an effect. The others save memory in Redis.
const OPTIONS: [&str; 4] = ["NOFREQS", "NOOFFSETS", "NOHL", "MAXTEXTFIELDS"];

/// The condition for a key to be indexed.
#[derive(Debug)]
pub(super) struct Filter {
    pub(super) text: Bytes,
    pub(super) expression: Expression,
    /// The properties that the expression reads, by position.
    pub(super) names: Vec<Bytes>,
}

impl Filter {
    fn parse(text: Bytes) -> Result<Self, ErrorText> {
        let mut names = Vec::new();
        let expression = Expression::parse(&text, &mut |name| {
            names.push(name);
            Ok(names.len() - 1)
        })?;
        Ok(Self { text, expression, names })
    }
}

/// The name of a hash's field, or a path in a JSON document.
#[derive(Clone, Debug)]
pub(super) struct Path {
    pub(super) text: Bytes,
    pub(super) steps: Vec<Step>,
}

impl Path {
    pub(super) fn parse(key_type: CollectionType, text: &Bytes) -> Result<Self, ErrorText> {
        let invalid = |_| format!("Invalid JSONPath '{}'", shown(text));
        let steps = if key_type == CollectionType::Json { path::parse(text).map_err(invalid)? } else { Vec::new() };
        Ok(Self { text: text.clone(), steps })
    }
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) path: Path,
    /// Its name in queries.
    pub(super) name: Bytes,
    pub(super) kind: Kind,
    /// A bit for each [`Flag`].
    flags: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    /// `ordinal` is the field's position among the text fields.
    Text {
        weight: f64,
        ordinal: u32,
    },
    Tag {
        separator: Option<u8>,
    },
    Numeric,
    Geo,
    Vector(Spec),
}

impl Kind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Text { .. } => "TEXT",
            Self::Tag { .. } => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Vector(_) => "VECTOR",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Flag {
    CaseSensitive,
    /// Every field can be sorted by. With this flag, and without the next, text is sorted in lower case.
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    /// It has no effect: a query for a suffix reads all terms.
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// The names of the flags, in the order of [`Flag`] and of `FT.INFO`, and the types that have each.
const FLAGS: [(Flag, &str, &str); 8] = [
    (Flag::CaseSensitive, "CASESENSITIVE", "TAG"),
    (Flag::Sortable, "SORTABLE", "TEXT TAG NUMERIC GEO"),
    (Flag::Unnormalized, "UNF", "TEXT TAG NUMERIC GEO"),
    (Flag::NoStem, "NOSTEM", "TEXT"),
    (Flag::NoIndex, "NOINDEX", "TEXT TAG NUMERIC GEO"),
    (Flag::SuffixTrie, "WITHSUFFIXTRIE", "TEXT TAG"),
    (Flag::IndexEmpty, "INDEXEMPTY", "TEXT TAG"),
    (Flag::IndexMissing, "INDEXMISSING", "TEXT TAG NUMERIC GEO VECTOR"),
];

impl Field {
    #[inline]
    pub(super) fn has(&self, flag: Flag) -> bool {
        self.flags & 1 << flag as u8 != 0
    }

    fn set(&mut self, flag: Flag) {
        self.flags |= 1 << flag as u8;
    }

    pub(super) fn flag_names(&self) -> Vec<&'static str> {
        FLAGS.iter().filter(|(flag, ..)| self.has(*flag)).map(|(_, name, _)| *name).collect()
    }

    /// Takes the next argument if it is a flag that this type of field can have.
    fn take_flag(&self, args: &mut Args<'_>) -> Option<Flag> {
        for (flag, name, kinds) in FLAGS {
            if kinds.contains(self.kind.name()) && args.take_if(name) {
                return Some(flag);
            }
        }
        None
    }

    fn parse_options(&mut self, args: &mut Args<'_>) -> Result<(), ErrorText> {
        loop {
            match &mut self.kind {
                Kind::Text { weight, .. } if args.take_if("WEIGHT") => *weight = args.number("WEIGHT")?,
                Kind::Text { .. } if args.take_if("PHONETIC") => return Err(unsupported("PHONETIC")),
                Kind::Tag { separator } if args.take_if("SEPARATOR") => match args.value("SEPARATOR")?[..] {
                    [byte] => *separator = Some(byte).filter(|byte| *byte != 0),
                    _ => return Err("Tag separator must be a single character".into()),
                },
                _ => match self.take_flag(args) {
                    Some(flag) => self.set(flag),
                    None => return Ok(()),
                },
            }
        }
    }
}

impl Definition {
    pub(super) fn new(name: &str, stored: Stored) -> Result<Self, ErrorText> {
        let commands = stored.commands.clone();
        let mut definition = Self {
            name: name.to_owned(),
            revision: xxh3_64(&record::encode(&(stored.id, &commands))),
            stored,
            key_type: CollectionType::Hash,
            prefixes: Vec::new(),
            filter: None,
            language: Language::default(),
            score: 1.0,
            score_field: None,
            stop_words: StopWords::default(),
            options: Vec::new(),
            fields: Vec::new(),
        };

        for (position, command) in commands.iter().enumerate() {
            let args = &mut Args(command);
            if position == 0 {
                definition.parse_options(args)?;
            }

            let first_path = args.take().ok_or("Fields arguments are missing")?;
            definition.add_field(first_path, args)?;
            while let Some(path) = args.take() {
                definition.add_field(path, args)?;
            }
        }

        if definition.prefixes.is_empty() {
            definition.prefixes.push(Bytes::new());
        }
        Ok(definition)
    }

    /// Reads up to the first field.
    fn parse_options(&mut self, args: &mut Args<'_>) -> Result<(), ErrorText> {
        let mut score_field = None;
        loop {
            let arg = args.take().ok_or("No schema found")?;
            match &*keyword(arg) {
                "SCHEMA" => break,
                "ON" if args.take_if("HASH") => self.key_type = CollectionType::Hash,
                "ON" if args.take_if("JSON") => self.key_type = CollectionType::Json,
                "ON" => return Err("Invalid rule type: expected HASH or JSON".into()),
                "PREFIX" => self.prefixes = args.list("PREFIX")?.to_vec(),
                "FILTER" => self.filter = Some(Filter::parse(args.value("FILTER")?.clone())?),
                "LANGUAGE" => self.language = Language::parse(args.value("LANGUAGE")?)?,
                "SCORE" => self.score = args.number("SCORE")?,
                "SCORE_FIELD" => score_field = Some(args.value("SCORE_FIELD")?),
                "STOPWORDS" => {
                    let words = args.list("STOPWORDS")?;
                    self.stop_words = StopWords::new(&mut words.iter().map(|word| &word[..]));
                }
                "INDEXALL" if args.take_if("DISABLE") => {}
                word if let Some(option) = OPTIONS.iter().find(|option| **option == word) => self.options.push(option),
                word @ ("LANGUAGE_FIELD" | "PAYLOAD_FIELD" | "TEMPORARY" | "NOFIELDS" | "SKIPINITIALSCAN"
                | "INDEXALL") => return Err(unsupported(word)),
                _ => return Err(format!("Unknown argument `{}`", shown(arg)).into()),
            }
        }

        if !(0.0..=1.0).contains(&self.score) {
            return Err("Invalid score: it must be between 0 and 1".into());
        }
        if self.prefixes.len() > PREFIXES_MAX {
            return Err(bad("PREFIX", &format!("an index may have at most {PREFIXES_MAX} prefixes")));
        }

        // The syntax of the path depends on `ON`, which may come after it.
        self.score_field = score_field.map(|text| Path::parse(self.key_type, text)).transpose()?;
        Ok(())
    }

    fn add_field(&mut self, path: &Bytes, args: &mut Args<'_>) -> Result<(), ErrorText> {
        let name = args.alias()?.unwrap_or(path).clone();
        let kind = args.take().ok_or_else(|| format!("Field `{}` does not have a type", shown(&name)))?;
        if self.fields.len() == FIELDS_MAX {
            return Err(format!("Schema is limited to {FIELDS_MAX} fields").into());
        }

        let is_json = self.key_type == CollectionType::Json;
        let text_fields = self.fields.iter().filter(|field| matches!(field.kind, Kind::Text { .. })).count();
        let kind = match &*keyword(kind) {
            "TEXT" if text_fields == TEXT_FIELDS_MAX => {
                return Err(format!("Schema is limited to {TEXT_FIELDS_MAX} TEXT fields").into());
            }
            "TEXT" => Kind::Text { weight: 1.0, ordinal: text_fields as u32 },
            "TAG" => Kind::Tag { separator: (!is_json).then_some(b',') },
            "NUMERIC" => Kind::Numeric,
            "GEO" => Kind::Geo,
            "VECTOR" => Kind::Vector(Spec::parse(args)?),
            "GEOSHAPE" => return Err(unsupported("the field type GEOSHAPE")),
            _ => return Err(format!("Invalid field type for field `{}`", shown(&name)).into()),
        };
        if self.field(&name).is_some() {
            return Err(format!("Duplicate field in schema - {}", shown(&name)).into());
        }

        let mut field = Field { path: Path::parse(self.key_type, path)?, name, kind, flags: 0 };
        field.parse_options(args)?;
        if field.has(Flag::Sortable) && (is_json || kind == Kind::Numeric || field.has(Flag::CaseSensitive)) {
            field.set(Flag::Unnormalized);
        }
        self.fields.push(field);
        Ok(())
    }

    /// The position and description of the field that queries call `name`.
    pub(super) fn field(&self, name: &[u8]) -> Option<(usize, &Field)> {
        self.fields.iter().enumerate().find(|(_, field)| field.name == name)
    }

    pub(crate) fn id(&self) -> u64 {
        self.stored.id
    }

    pub(crate) fn field_count(&self) -> usize {
        self.fields.len()
    }

    /// Returns true if this is `earlier`, or if `FT.ALTER` has made it from that.
    pub(crate) fn extends(&self, earlier: &Self) -> bool {
        self.stored.id == earlier.stored.id && self.stored.commands.starts_with(&earlier.stored.commands)
    }
}
