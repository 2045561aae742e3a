//! The options of `FT.SEARCH` and `FT.AGGREGATE`. The node that serves the client parses them, and so does each store.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use bytes::Bytes;

use super::aggregate::{Builder, Input, Pipeline};
use super::args::{Args, bad, keyword, shown, unsupported};
use super::definition::{Definition, Flag, Kind};
use super::document::{Column, Form};
use super::exchange::{Rank, Verb};
use super::limits::{HITS_MAX, QUERY_BYTES_MAX, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX};
use super::query::{self, Node, Proximity, Query, Syntax};
use super::score::Scorer;
use super::text::Language;
use super::vector::{Goal, VectorQuery};
use crate::base::error::ErrorText;
use crate::types::collection::CollectionType;

const HITS_DEFAULT: usize = 10;
const CURSOR_ROWS_DEFAULT: usize = 1_000;
const CURSOR_IDLE_MS_MAX: usize = 300_000;

#[derive(Debug)]
pub(crate) struct Plan {
    pub(super) query: Node,
    /// Its ranges, and then its `KNN`.
    pub(super) vectors: Vec<VectorQuery>,
    /// The number of leading fields of the index that must be complete.
    pub(crate) fields_needed: usize,
    pub(crate) timeout_ms: u64,
    pub(super) language: Language,
    pub(super) scorer: Scorer,
    /// A JSON path gives all its values, as dialect 3 asks.
    pub(super) in_arrays: bool,
    /// `INKEYS`.
    pub(super) keys: Option<BTreeSet<Bytes>>,
    pub(super) output: Output,
}

#[derive(Debug)]
pub(super) enum Output {
    Hits(Listing),
    Rows(Pipeline, Option<CursorOptions>),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CursorOptions {
    pub(super) rows: usize,
    pub(crate) idle_ms: u64,
}

impl CursorOptions {
    /// Reads what follows `WITHCURSOR`. A value of 0 selects the default.
    fn parse(args: &mut Args<'_>) -> Result<Self, ErrorText> {
        let mut rows = 0;
        let mut idle_ms = 0;
        loop {
            if args.take_if("COUNT") {
                rows = args.count("COUNT")?;
            } else if args.take_if("MAXIDLE") {
                idle_ms = args.count("MAXIDLE")?;
            } else {
                break;
            }
        }

        let rows = if rows == 0 { CURSOR_ROWS_DEFAULT } else { rows };
        let idle_ms = if idle_ms == 0 { CURSOR_IDLE_MS_MAX } else { idle_ms.min(CURSOR_IDLE_MS_MAX) };
        Ok(Self { rows, idle_ms: idle_ms as u64 })
    }
}

/// What `FT.SEARCH` returns.
#[derive(Debug, Default)]
pub(super) struct Listing {
    pub(super) offset: usize,
    pub(super) count: usize,
    pub(super) sort: Option<SortKey>,
    /// The name of the sort key, which Redis adds to a whole document.
    pub(super) sorted_by: Option<Bytes>,
    pub(super) descends: bool,
    /// The fields and their names. `None` is all of them.
    pub(super) returned: Option<Vec<(Bytes, Column)>>,
    pub(super) omits_content: bool,
    pub(super) has_scores: bool,
    /// No document has a payload.
    pub(super) has_payloads: bool,
    pub(super) has_sort_keys: bool,
}

#[derive(Debug)]
pub(super) enum SortKey {
    /// The position of a numeric field, whose values the index has.
    Number(usize),
    Stored(Column),
    /// The position of a vector clause.
    Distance(usize),
}

impl Listing {
    /// Results that rank the same are in the order of their writes, as in Redis.
    #[inline]
    pub(super) fn order<'a>(&self, a: &Rank, b: &Rank, keys: impl FnOnce() -> (&'a [u8], &'a [u8])) -> Ordering {
        let ranked = match self.sort {
            Some(_) => a.sort_key.sort_order(&b.sort_key, self.descends),
            None => b.score.total_cmp(&a.score),
        };

        ranked.then_with(|| {
            let older = a.time.cmp(&b.time).then_with(|| {
                let (a, b) = keys();
                a.cmp(b)
            });
            if self.descends { older.reverse() } else { older }
        })
    }
}

/// The state while the options are read.
struct Parser<'a> {
    definition: &'a Definition,
    plan: Plan,
    syntax: Syntax,
    listing: Listing,
    /// `FILTER` and `GEOFILTER`.
    filters: Vec<Node>,
    /// The steps of `FT.AGGREGATE`.
    builder: Builder<'a>,
    cursor: Option<CursorOptions>,
}

impl Plan {
    /// `args` start with the query.
    pub(crate) fn parse(definition: &Definition, verb: Verb, args: &[Bytes]) -> Result<Self, ErrorText> {
        if args.iter().map(|arg| 1 + arg.len()).sum::<usize>() > QUERY_BYTES_MAX {
            return Err(format!("ERR a query and its options may have at most {QUERY_BYTES_MAX} bytes").into());
        }

        let mut parser = Parser::new(definition);
        let mut rest = Args(args);
        let text = rest.value("the query")?;
        while let Some(arg) = rest.take() {
            let option = keyword(arg);
            let position = args.len() - rest.0.len() - 1;
            if !parser.option(verb, &option, &mut rest)? {
                return Err(format!("Unknown argument `{}` at position {position} for <main>", shown(arg)).into());
            }
        }

        parser.finish(verb, text)
    }

    /// Removes any `@` before the name.
    fn sort_key(&mut self, definition: &Definition, name: &mut Bytes) -> Result<SortKey, ErrorText> {
        if name.starts_with(b"@") && definition.field(name).is_none() {
            *name = name.slice(1..);
        }

        match definition.field(name) {
            Some((position, field)) if field.kind == Kind::Numeric => {
                self.fields_needed = self.fields_needed.max(position + 1);
                Ok(SortKey::Number(position))
            }
            Some((_, field)) => Ok(SortKey::Stored(Column::sortable(definition, field))),
            None if let Some(clause) = self.clause_named(name) => Ok(SortKey::Distance(clause)),
            None => Err(format!("Property `{}` not loaded nor in schema", shown(name)).into()),
        }
    }

    /// The position of the vector clause whose distance has this name.
    pub(super) fn clause_named(&self, name: &[u8]) -> Option<usize> {
        self.vectors.iter().position(|clause| clause.name.as_deref() == Some(name))
    }

    /// The `k` of its `KNN`.
    pub(super) fn nearest(&self) -> Option<usize> {
        if let Goal::Nearest(count) = self.vectors.last()?.goal { Some(count) } else { None }
    }

    pub(crate) fn uses_scores(&self) -> bool {
        match &self.output {
            _ if !self.vectors.is_empty() && matches!(self.query, Node::All | Node::Near(_)) => false,
            Output::Hits(listing) => listing.count > 0 && (listing.sort.is_none() || listing.has_scores),
            Output::Rows(pipeline, _) => pipeline.inputs.iter().any(|(_, input)| matches!(input, Input::Score)),
        }
    }
}

/// Each method for options returns false if it does not know the option.
impl<'a> Parser<'a> {
    fn new(definition: &'a Definition) -> Self {
        let plan = Plan {
            query: Node::NOTHING,
            vectors: Vec::new(),
            fields_needed: 1,
            timeout_ms: TIMEOUT_MS_DEFAULT,
            language: definition.language,
            scorer: Scorer::default(),
            in_arrays: false,
            keys: None,
            output: Output::Hits(Listing::default()),
        };

        Self {
            definition,
            plan,
            syntax: Syntax::default(),
            listing: Listing { count: HITS_DEFAULT, ..Listing::default() },
            filters: Vec::new(),
            builder: Builder::new(definition),
            cursor: None,
        }
    }

    /// Parses the query, whose meaning depends on the options, and then resolves the options that depend on the query.
    fn finish(self, verb: Verb, text: &[u8]) -> Result<Plan, ErrorText> {
        let Self { definition, mut plan, syntax, mut listing, mut filters, builder, cursor } = self;
        let Query { root, fields_named, vectors } = query::parse(text, definition, &syntax)?;
        plan.fields_needed = plan.fields_needed.max(fields_named);
        plan.vectors = vectors;
        plan.query = if filters.is_empty() {
            root
        } else {
            filters.insert(0, root);
            Node::And(filters, Proximity::default())
        };

        if let Some(name) = &mut listing.sorted_by {
            listing.sort = Some(plan.sort_key(definition, name)?);
        }

        plan.in_arrays = syntax.dialect > 2 && definition.key_type == CollectionType::Json;
        for (_, column) in listing.returned.iter_mut().flatten() {
            if let Column::Value(_, form) = column {
                *form = if plan.in_arrays { Form::Array } else { Form::Stored };
            }
        }

        plan.output = match verb {
            Verb::Search => Output::Hits(listing),
            Verb::Aggregate => Output::Rows(builder.finish(plan.in_arrays, &plan.vectors)?, cursor),
        };
        Ok(plan)
    }

    fn option(&mut self, verb: Verb, option: &str, args: &mut Args<'_>) -> Result<bool, ErrorText> {
        let is_known = match verb {
            Verb::Search => self.search_option(option, args)?,
            Verb::Aggregate if option == "WITHCURSOR" => {
                self.cursor = Some(CursorOptions::parse(args)?);
                true
            }
            Verb::Aggregate => self.builder.add(option, args)?,
        };
        if is_known { Ok(true) } else { self.query_option(option, args) }
    }

    /// The options that both commands have.
    fn query_option(&mut self, option: &str, args: &mut Args<'_>) -> Result<bool, ErrorText> {
        let Self { plan, syntax, .. } = self;
        match option {
            "DIALECT" => match args.count(option)? {
                dialect @ 1..=4 => syntax.dialect = dialect,
                _ => return Err("DIALECT requires a non negative integer >=1 and <= 4".into()),
            },
            "PARAMS" => match args.list(option)? {
                pairs if pairs.len() % 2 == 0 => syntax.parameters = pairs.to_vec(),
                _ => return Err("Parameters must be specified in PARAM VALUE pairs".into()),
            },
            "TIMEOUT" => {
                let asked = args.count(option)? as u64;
                plan.timeout_ms = if asked == 0 { TIMEOUT_MS_MAX } else { asked.min(TIMEOUT_MS_MAX) };
            }
            "VERBATIM" => syntax.is_verbatim = true,
            "NOSTOPWORDS" => syntax.keeps_stop_words = true,
            "SLOP" => {
                let slop = args.number(option)?;
                syntax.proximity.slop = (slop >= 0.0).then_some(slop as usize);
            }
            "INORDER" => syntax.proximity.is_in_order = true,
            "LANGUAGE" => plan.language = Language::parse(args.value(option)?)?,
            "SCORER" => plan.scorer = Scorer::parse(args.value(option)?)?,
            "WITHCOUNT" | "WITHOUTCOUNT" => {}
            "FORMAT" if args.take_if("STRING") => {}
            "FORMAT" | "SUMMARIZE" | "HIGHLIGHT" | "EXPANDER" | "EXPLAINSCORE" | "PAYLOAD" | "WITHSCHEMA" => {
                return Err(unsupported(option));
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn search_option(&mut self, option: &str, args: &mut Args<'_>) -> Result<bool, ErrorText> {
        let definition = self.definition;
        let listing = &mut self.listing;

        match option {
            "NOCONTENT" => listing.omits_content = true,
            "WITHSCORES" => listing.has_scores = true,
            "WITHPAYLOADS" => listing.has_payloads = true,
            "WITHSORTKEYS" => listing.has_sort_keys = true,
            "LIMIT" => {
                (listing.offset, listing.count) = args.limit()?;
                if listing.offset > HITS_MAX || listing.count > HITS_MAX {
                    return Err(format!("LIMIT exceeds maximum of {HITS_MAX}").into());
                }
            }
            "RETURN" => {
                let names = &mut Args(args.list(option)?);
                listing.omits_content |= names.0.is_empty();
                while let Some(name) = names.take() {
                    let column = Column::named(definition, name);
                    let alias = names.alias()?.unwrap_or(name).clone();
                    listing.returned.get_or_insert_default().push((alias, column));
                }
            }
            "SORTBY" => {
                listing.sorted_by = Some(args.value(option)?.clone());
                listing.descends = args.take_descending();
            }
            "INKEYS" => self.plan.keys = Some(args.list(option)?.iter().cloned().collect()),
            "INFIELDS" => {
                self.syntax.fields = 0;
                for name in args.list(option)? {
                    if let Some((_, field)) = definition.field(name)
                        && let Kind::Text { ordinal, .. } = field.kind
                    {
                        self.syntax.fields |= 1 << ordinal;
                    }
                }
            }
            "FILTER" | "GEOFILTER" => self.filter(option, args)?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn filter(&mut self, option: &str, args: &mut Args<'_>) -> Result<(), ErrorText> {
        let kind = if option == "FILTER" { Kind::Numeric } else { Kind::Geo };
        let field = match self.definition.field(args.value(option)?) {
            Some((position, field)) if field.kind == kind && !field.has(Flag::NoIndex) => Some(position),
            _ => None,
        };

        let mut next = || args.value(option).map(|arg| &arg[..]);
        let node = match kind {
            Kind::Numeric => query::range(field, next()?, next()?),
            _ => query::circle(field, [next()?, next()?, next()?, next()?]),
        };
        self.filters.push(node.ok_or_else(|| bad(option, "Could not convert argument to expected type"))?);

        if let Some(position) = field {
            self.plan.fields_needed = self.plan.fields_needed.max(position + 1);
        }
        Ok(())
    }
}
