//! Parses a query in dialect 1 or 2.
//!
//! In dialect 2, `@field:`, `-` and `~` take one operand, and a space binds tighter than `|`. In dialect 1, a run of
//! plain words is one operand, `|` binds tighter than any other space, `@field:` takes a union, and `-` and `~` take
//! everything up to the closing parenthesis.

mod vector;

use bytes::Bytes;

use super::scanner::{Scanner, unescaped};
use super::{Node, Proximity, Query, TextFields, Word};
use crate::base::error::ErrorText;
use crate::search::args::{keyword, shown, unsupported};
use crate::search::definition::{Definition, Field, Flag, Kind};
use crate::search::limits::NESTING_MAX;
use crate::search::text::{Pattern, for_each_word, lowercase};
use crate::search::vector::VectorQuery;
use crate::types::double;
use crate::types::geo::Point;
use crate::types::geo::search::{Area, Shape};

/// A shorter prefix or suffix matches nothing, as in Redis.
const AFFIX_CHARS_MIN: usize = 2;
const FUZZY_EDITS_MAX: usize = 3;
const NO_EMPTY: &str = "Use `INDEXEMPTY` in field creation in order to index and query for empty strings";

/// The options of a command that change the meaning of its query.
#[derive(Debug)]
pub(in crate::search) struct Syntax {
    pub(in crate::search) dialect: usize,
    /// Names and values in turn.
    pub(in crate::search) parameters: Vec<Bytes>,
    pub(in crate::search) is_verbatim: bool,
    pub(in crate::search) keeps_stop_words: bool,
    pub(in crate::search) fields: TextFields,
    pub(in crate::search) proximity: Proximity,
}

impl Default for Syntax {
    fn default() -> Self {
        Self {
            dialect: 1,
            parameters: Vec::new(),
            is_verbatim: false,
            keeps_stop_words: false,
            fields: TextFields::MAX,
            proximity: Proximity::default(),
        }
    }
}

pub(in crate::search) fn parse(text: &[u8], definition: &Definition, syntax: &Syntax) -> Result<Query, ErrorText> {
    let input = Scanner::new(text, syntax.dialect == 1);
    let mut parser = Parser { input, definition, syntax, nesting: 0, fields_named: 0, vectors: Vec::new() };

    let mut root = if parser.input.peek().is_some() { parser.expression(syntax.fields)? } else { None };
    if parser.input.take("=>") {
        parser.nearest()?;
        root.get_or_insert(Node::All);
    }

    if parser.input.peek().is_some() {
        return Err(parser.input.syntax_error());
    }
    Ok(Query { root: root.unwrap_or(Node::NOTHING), fields_named: parser.fields_named, vectors: parser.vectors })
}

/// `None` is a part that has only stop words.
type Parsed = Result<Option<Node>, ErrorText>;

struct Parser<'a> {
    input: Scanner<'a>,
    definition: &'a Definition,
    syntax: &'a Syntax,
    nesting: usize,
    /// One more than the highest position in the definition of any field that the query searches.
    fields_named: usize,
    vectors: Vec<VectorQuery>,
}

/// The fields after `@`.
struct NamedFields<'a> {
    /// Where the names start, for errors.
    start: Scanner<'a>,
    /// Each with its position. `None` is an unknown field in dialect 1.
    fields: Vec<Option<(usize, &'a Field)>>,
}

impl<'a> NamedFields<'a> {
    /// The only field, which must have this type. In dialect 1, another type gives `None`, which matches nothing.
    fn single(&self, kind: &str) -> Result<Option<(usize, &'a Field)>, ErrorText> {
        match self.fields[..] {
            [Some((position, field))] if field.kind.name() == kind => Ok(Some((position, field))),
            [_] if self.start.is_first_dialect => Ok(None),
            _ => Err(self.start.error(&format!("Expected a {kind} field"))),
        }
    }

    /// The position of the [single](Self::single) field, unless it has `NOINDEX`.
    fn indexed(&self, kind: &str) -> Result<Option<usize>, ErrorText> {
        let indexed = self.single(kind)?.filter(|(_, field)| !field.has(Flag::NoIndex));
        Ok(indexed.map(|(position, _)| position))
    }

    fn text_fields(&self) -> Result<TextFields, ErrorText> {
        let mut fields = 0;
        for (_, field) in self.fields.iter().flatten() {
            match field.kind {
                Kind::Text { ordinal, .. } => fields |= 1 << ordinal,
                _ if self.start.is_first_dialect => {}
                _ => return Err(self.start.error("Expected a TEXT field")),
            }
        }
        Ok(fields)
    }
}

fn is_among(field: &Field, fields: TextFields) -> bool {
    matches!(field.kind, Kind::Text { ordinal, .. } if fields >> ordinal & 1 == 1)
}

/// Combines several nodes. A single one stands for itself.
fn combined(mut nodes: Vec<Node>, combine: &dyn Fn(Vec<Node>) -> Node) -> Option<Node> {
    if nodes.len() > 1 { Some(combine(nodes)) } else { nodes.pop() }
}

impl<'a> Parser<'a> {
    fn expression(&mut self, fields: TextFields) -> Parsed {
        if self.input.is_first_dialect { self.intersection(fields) } else { self.union(fields) }
    }

    fn union(&mut self, fields: TextFields) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            let alternative =
                if self.input.is_first_dialect { self.operand(fields) } else { self.intersection(fields) };
            if let Some(node) = alternative? {
                nodes.push(node);
            }

            if !self.input.take("|") {
                return Ok(combined(nodes, &Node::Or));
            }
        }
    }

    fn intersection(&mut self, fields: TextFields) -> Parsed {
        let mut nodes = Vec::new();
        loop {
            let part = if self.input.is_first_dialect { self.union(fields) } else { self.operand(fields) };
            if let Some(node) = part? {
                nodes.push(node);
            }

            if matches!(self.input.peek(), None | Some(b')' | b'|' | b'=')) {
                return Ok(combined(nodes, &|nodes| Node::And(nodes, self.syntax.proximity)));
            }
        }
    }

    fn operand(&mut self, fields: TextFields) -> Parsed {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(self.input.error(&format!("Syntax error: more than {NESTING_MAX} levels")));
        }

        let mut node = match self.input.peek() {
            Some(sign @ (b'-' | b'~')) if !self.input.is_at_number() => {
                let is_negation = sign == b'-';
                self.input.take(if is_negation { "-" } else { "~" });
                let inner = if self.input.is_first_dialect { self.intersection(fields) } else { self.operand(fields) };
                let wrap = if is_negation { Node::Not } else { Node::Optional };
                inner?.map(Box::new).map(wrap)
            }
            _ if self.input.take("(") => {
                let inner = self.expression(fields)?;
                self.input.expect(")")?;
                inner
            }
            _ if self.input.take("@") => self.in_fields(fields)?,
            _ => self.text(fields)?,
        };

        // `=>[` starts the `KNN` of the whole query, and any other `=>` the attributes of this operand.
        let mut ahead = self.input;
        if ahead.take("=>") && ahead.peek() != Some(b'[') {
            self.input = ahead;
            node = self.attributes(node)?;
        }

        self.nesting -= 1;
        Ok(node)
    }

    /// The field whose name is next. Only dialect 1 accepts an unknown one, which no document has.
    fn field(&mut self) -> Result<Option<(usize, &'a Field)>, ErrorText> {
        let start = self.input;
        let name = self.input.word().ok_or_else(|| start.syntax_error())?;
        let Some((position, field)) = self.definition.field(&name) else {
            return if self.input.is_first_dialect { Ok(None) } else { Err(start.error("Unknown field")) };
        };

        self.fields_named = self.fields_named.max(position + 1);
        Ok(Some((position, field)))
    }

    /// What follows `@`.
    fn in_fields(&mut self, outer: TextFields) -> Parsed {
        let start = self.input;
        let mut named = NamedFields { start, fields: vec![self.field()?] };
        while self.input.take_adjacent("|") {
            named.fields.push(self.field()?);
        }

        if !self.input.is_first_dialect {
            for sign in ["==", "!=", "<=", ">=", "<", ">"] {
                if self.input.take_sign(sign) {
                    return self.comparison(named.indexed("NUMERIC")?, sign).map(Some);
                }
            }
        }

        self.input.expect(":")?;
        if self.input.take("{") {
            return self.tags(named.single("TAG")?).map(Some);
        }
        if self.input.take("[") {
            return self.in_brackets(&named).map(Some);
        }

        let fields = outer & named.text_fields()?;
        if self.input.is_first_dialect { self.union(fields) } else { self.operand(fields) }
    }

    /// What follows `[`: a vector range, a number, a numeric range or a circle.
    fn in_brackets(&mut self, named: &NamedFields<'_>) -> Result<Node, ErrorText> {
        if !self.input.is_first_dialect && self.input.take_keyword("VECTOR_RANGE") {
            return self.vector_range(named.single("VECTOR")?);
        }

        let start = self.input;
        let mut operands = Vec::new();
        while operands.len() < 4
            && let Some(operand) = self.operand_value()?
        {
            operands.push(operand);
        }
        self.input.expect("]")?;

        let node = match &operands[..] {
            [value] if !self.input.is_first_dialect => range(named.indexed("NUMERIC")?, value, value),
            [min, max] => range(named.indexed("NUMERIC")?, min, max),
            [longitude, latitude, radius, unit] => circle(named.indexed("GEO")?, [longitude, latitude, radius, unit]),
            _ => None,
        };
        node.ok_or_else(|| start.syntax_error())
    }

    fn comparison(&mut self, field: Option<usize>, sign: &str) -> Result<Node, ErrorText> {
        let start = self.input;
        let value = self.operand_value()?.unwrap_or_default();
        let excluded = [b"(", &value[..]].concat();

        let node = match sign {
            "<" => range(field, b"-inf", &excluded),
            "<=" => range(field, b"-inf", &value),
            ">" => range(field, &excluded, b"inf"),
            ">=" => range(field, &value, b"inf"),
            "==" => range(field, &value, &value),
            _ => range(field, &value, &value).map(|equal| Node::Not(Box::new(equal))),
        };
        node.ok_or_else(|| start.syntax_error())
    }

    /// An operand of a range or an attribute, with its parameter replaced.
    fn operand_value(&mut self) -> Result<Option<Vec<u8>>, ErrorText> {
        let Some(operand) = self.input.operand() else { return Ok(None) };
        let Some(dollar) = memchr::memchr(b'$', operand) else { return Ok(Some(operand.to_vec())) };
        let value = [&operand[..dollar], self.parameter(&operand[dollar + 1..])?].concat();
        Ok(Some(value))
    }

    fn parameter(&self, name: &[u8]) -> Result<&'a [u8], ErrorText> {
        let (pairs, _) = self.syntax.parameters.as_chunks();
        let pair = pairs.iter().find(|[known, _]| known == name);
        match pair {
            Some([_, value]) if !self.input.is_first_dialect => Ok(value),
            Some(_) => Err(self.input.error("Syntax error: a parameter without DIALECT 2")),
            None => Err(format!("No such parameter `{}`", shown(name)).into()),
        }
    }

    /// A word or a parameter that starts right here.
    fn plain_word(&mut self) -> Result<Option<Vec<u8>>, ErrorText> {
        if !self.input.take_adjacent("$") {
            return Ok(self.input.word());
        }
        let name = self.input.word().ok_or_else(|| self.input.syntax_error())?;
        Ok(Some(self.parameter(&name)?.to_vec()))
    }

    /// A word with its stars, or a wildcard pattern.
    fn word(&mut self) -> Result<Word, ErrorText> {
        if !self.input.is_first_dialect && self.input.take("w'") {
            let text = match self.input.quoted(b'\'')? {
                [b'$', name @ ..] => self.parameter(name)?,
                text => text,
            };

            // The glob matcher would read `[` as the start of a character class.
            let literal = |byte: &u8| if *byte == b'[' { b"\\[".to_vec() } else { vec![*byte] };
            return Ok(Word { text: text.iter().flat_map(literal).collect(), pattern: Pattern::Wildcard });
        }

        let has_start = !self.input.take("*");
        let text = self.plain_word()?.ok_or_else(|| self.input.syntax_error())?;
        let has_end = !self.input.take_adjacent("*");
        Ok(Word { text, pattern: affix(has_start, has_end) })
    }

    /// The text between quotes, if they are next.
    fn quoted(&mut self) -> Result<Option<&'a [u8]>, ErrorText> {
        match self.input.peek() {
            Some(b'"') if self.input.take("\"") => self.input.quoted(b'"').map(Some),
            Some(b'\'') if self.input.take("'") => self.input.quoted(b'\'').map(Some),
            _ => Ok(None),
        }
    }

    fn text_node(&self, word: &[u8], pattern: Pattern, fields: TextFields, has_forms: bool) -> Option<Node> {
        let word = Word { text: lowercase(word), pattern };
        let is_exact = pattern == Pattern::Exact;
        if is_exact && !self.syntax.keeps_stop_words && self.definition.stop_words.contains(&word.text) {
            return None;
        }

        let may_stem = has_forms && is_exact && !self.syntax.is_verbatim;
        let has_forms = may_stem && self.text_fields(fields).any(|field| !field.has(Flag::NoStem));
        Some(if is_too_short(&word) { Node::NOTHING } else { Node::Text { word, fields, has_forms } })
    }

    fn text_fields(&self, fields: TextFields) -> impl Iterator<Item = &Field> {
        self.definition.fields.iter().filter(move |field| is_among(field, fields))
    }

    /// An operand without a field, a sign or parentheses.
    fn text(&mut self, fields: TextFields) -> Parsed {
        let mut ahead = self.input;
        let is_lone_star = ahead.take("*") && !ahead.take_adjacent("$") && ahead.word().is_none();
        if is_lone_star {
            if fields != self.syntax.fields {
                return Err(self.input.syntax_error());
            }
            self.input.expect("*")?;
            return Ok(Some(Node::All));
        }

        if let Some(last) = self.definition.fields.iter().rposition(|field| is_among(field, fields)) {
            self.fields_named = self.fields_named.max(last + 1);
        }

        if let Some(text) = self.quoted()? {
            self.phrase(text, fields)
        } else if self.input.take("%") {
            self.fuzzy(fields)
        } else if !self.input.is_first_dialect && self.input.take("ismissing(") {
            self.missing().map(Some)
        } else {
            self.words(fields)
        }
    }

    /// What follows the first `%`. Each pair of them around the word allows one edit.
    fn fuzzy(&mut self, fields: TextFields) -> Parsed {
        let mut edits = 1;
        while edits < FUZZY_EDITS_MAX && self.input.take_adjacent("%") {
            edits += 1;
        }

        let word = self.plain_word()?.ok_or_else(|| self.input.syntax_error())?;
        for _ in 0..edits {
            self.input.expect("%")?;
        }
        Ok(self.text_node(&word, Pattern::Fuzzy(edits), fields, false))
    }

    /// What follows `ismissing(`.
    fn missing(&mut self) -> Result<Node, ErrorText> {
        self.input.expect("@")?;
        let field = self.field()?.filter(|(_, field)| field.has(Flag::IndexMissing));
        let (position, _) = field.ok_or("'ismissing' requires field to be defined with 'INDEXMISSING'")?;
        self.input.expect(")")?;
        Ok(Node::Missing(position))
    }

    /// One word, or in dialect 1 a run of plain words.
    fn words(&mut self, fields: TextFields) -> Parsed {
        let Word { text, pattern } = self.word()?;
        let first = self.text_node(&text, pattern, fields, true);
        if !self.input.is_first_dialect || pattern != Pattern::Exact {
            return Ok(first);
        }

        let mut nodes = Vec::from_iter(first);
        loop {
            let mut ahead = self.input;
            // Skips to the next token.
            ahead.peek();
            let Some(word) = ahead.word() else { break };
            if ahead.take_adjacent("*") {
                break;
            }

            if let Some(node) = self.text_node(&word, Pattern::Exact, fields, true) {
                nodes.push(node);
            }
            self.input = ahead;
        }
        Ok(combined(nodes, &|nodes| Node::And(nodes, self.syntax.proximity)))
    }

    fn phrase(&mut self, text: &[u8], fields: TextFields) -> Parsed {
        if text.is_empty() {
            if !self.text_fields(fields).any(|field| field.has(Flag::IndexEmpty)) {
                return Err(NO_EMPTY.into());
            }
            return Ok(self.text_node(b"", Pattern::Exact, fields, false));
        }
        if self.input.take_adjacent("*") {
            return Ok(self.text_node(&unescaped(text), Pattern::Prefix, fields, false));
        }

        let mut nodes = Vec::new();
        for_each_word(text, &mut |word| {
            if let Some(node) = self.text_node(word, Pattern::Exact, fields, false) {
                nodes.push(node);
            }
        });
        Ok(combined(nodes, &|nodes| Node::And(nodes, Proximity { slop: Some(0), is_in_order: true })))
    }

    /// What follows `{`.
    fn tags(&mut self, field: Option<(usize, &Field)>) -> Result<Node, ErrorText> {
        let mut tags = vec![self.tag()?];
        while self.input.take("|") {
            tags.push(self.tag()?);
        }
        self.input.expect("}")?;

        let Some((position, field)) = field else { return Ok(Node::NOTHING) };
        if !field.has(Flag::IndexEmpty) && tags.iter().any(|tag| tag.text.is_empty() && tag.pattern == Pattern::Exact) {
            return Err(NO_EMPTY.into());
        }

        if !field.has(Flag::CaseSensitive) {
            for tag in &mut tags {
                tag.text = lowercase(&tag.text);
            }
        }
        tags.retain(|tag| !is_too_short(tag));
        Ok(Node::Tags(position, tags))
    }

    /// Several words are one tag, with one space between them.
    fn tag(&mut self) -> Result<Word, ErrorText> {
        let before = self.input;
        let has_start = !self.input.take("*");
        if !self.input.is_first_dialect
            && let Some(text) = self.quoted()?
        {
            let has_end = !self.input.take_adjacent("*");
            return Ok(Word { text: unescaped(text), pattern: affix(has_start, has_end) });
        }

        // Without quotes, the star belongs to the word.
        self.input = before;
        let mut tag = self.word()?;
        while matches!(tag.pattern, Pattern::Exact) && !matches!(self.input.peek(), None | Some(b'|' | b'}')) {
            let next = self.word()?;
            tag = Word { text: [&tag.text[..], b" ", &next.text].concat(), pattern: next.pattern };
        }
        Ok(tag)
    }

    /// What follows `=>`.
    fn attributes(&mut self, mut node: Option<Node>) -> Parsed {
        self.input.expect("{")?;

        let mut weight = None;
        while !self.input.take("}") {
            self.input.expect("$")?;
            let name = self.input.word().unwrap_or_default();
            self.input.expect(":")?;
            let start = self.input;
            let value = self.operand_value()?.unwrap_or_default();

            let number = double::parse(&value).filter(|number| number.is_finite());
            let boolean = match &*keyword(&value) {
                "FALSE" => Some(false),
                "TRUE" => Some(true),
                _ => number.map(|number| number != 0.0),
            };

            let clause = if let Some(Node::Near(clause)) = node { Some(clause) } else { None };
            // Only an intersection has a proximity. Other nodes accept these attributes and ignore them.
            let mut ignored = Proximity::default();
            let proximity = if let Some(Node::And(_, proximity)) = &mut node { proximity } else { &mut ignored };
            match (&*keyword(&name), number, boolean) {
                ("WEIGHT", Some(0.0..), _) => weight = number,
                ("SLOP", Some(slop), _) => proximity.slop = (slop >= 0.0).then_some(slop as usize),
                ("INORDER", _, Some(is_in_order)) => proximity.is_in_order = is_in_order,
                ("PHONETIC", _, Some(false)) => {}
                ("WEIGHT" | "SLOP" | "INORDER", ..) => return Err(start.syntax_error()),
                (name, ..) if let Some(clause) = clause => self.vector_option(clause, name, value)?,
                _ => return Err(unsupported(&format!("the attribute ${}", shown(&name)))),
            }
            self.input.take(";");
        }

        let Some(weight) = weight else { return Ok(node) };
        Ok(node.map(|node| Node::Weighted(weight, Box::new(node))))
    }
}

/// The pattern of a word that has a star at neither end, or at one or both.
fn affix(has_start: bool, has_end: bool) -> Pattern {
    match (has_start, has_end) {
        (true, true) => Pattern::Exact,
        (true, false) => Pattern::Prefix,
        (false, true) => Pattern::Suffix,
        (false, false) => Pattern::Infix,
    }
}

fn is_too_short(word: &Word) -> bool {
    matches!(word.pattern, Pattern::Prefix | Pattern::Suffix | Pattern::Infix)
        && String::from_utf8_lossy(&word.text).chars().count() < AFFIX_CHARS_MIN
}

/// A bound after `(` is excluded. Returns `None` unless both are numbers. Without a field, nothing matches.
pub(in crate::search) fn range(field: Option<usize>, min: &[u8], max: &[u8]) -> Option<Node> {
    let number = |text: &[u8]| match text.trim_ascii_start() {
        // The minus before a parameter whose value is negative.
        [b'-', b'-', rest @ ..] => double::parse(rest),
        text => double::parse(text),
    };
    // Excluding a bound is the same as including the adjacent float.
    let bound = |text: &[u8], inward: fn(f64) -> f64| match text.strip_prefix(b"(") {
        Some(excluded) => number(excluded).map(inward),
        None => number(text),
    };

    let min = bound(min, f64::next_up)?;
    let max = bound(max, f64::next_down)?;
    Some(field.map_or(Node::NOTHING, |field| Node::Range(field, min, max)))
}

/// Returns `None` unless the operands are a longitude, a latitude, a radius and a unit.
pub(in crate::search) fn circle(field: Option<usize>, [longitude, latitude, radius, unit]: [&[u8]; 4]) -> Option<Node> {
    let center = Point { longitude: double::parse(longitude)?, latitude: double::parse(latitude)? };
    let radius = double::parse(radius).filter(|radius| *radius >= 0.0 && radius.is_finite())?;
    if !center.is_valid() {
        return None;
    }

    let units = [("M", 1.0), ("KM", 1_000.0), ("FT", 0.3048), ("MI", 1_609.34)];
    let (_, unit_meters) = units.into_iter().find(|(name, _)| *name == keyword(unit))?;
    let area = Area { center, shape: Shape::Circle { radius }, unit_meters };
    Some(field.map_or(Node::NOTHING, |field| Node::Circle(field, area)))
}
