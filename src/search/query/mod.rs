//! The tree of a parsed query.

mod parse;
mod scanner;

pub(super) use self::parse::{Syntax, circle, parse, range};
use super::text::Pattern;
use super::vector::VectorQuery;
use crate::types::geo::search::Area;

/// A bit for each text field, by its ordinal.
pub(super) type TextFields = u128;

pub(super) struct Query {
    pub(super) root: Node,
    /// The number of leading fields that it names.
    pub(super) fields_named: usize,
    /// Its ranges, and then its `KNN`.
    pub(super) vectors: Vec<VectorQuery>,
}

#[derive(Debug)]
pub(super) enum Node {
    All,
    /// With `has_forms`, the other forms of the word match too.
    Text {
        word: Word,
        fields: TextFields,
        has_forms: bool,
    },
    /// Any of the tags. Fields are given by their position.
    Tags(usize, Vec<Word>),
    /// Both bounds are included.
    Range(usize, f64, f64),
    Circle(usize, Area),
    /// The position of a range among the vector clauses.
    Near(usize),
    Missing(usize),
    And(Vec<Node>, Proximity),
    /// Without alternatives, it matches nothing.
    Or(Vec<Node>),
    Not(Box<Node>),
    /// It matches everything, and adds to the score where its part matches.
    Optional(Box<Node>),
    Weighted(f64, Box<Node>),
}

impl Node {
    pub(super) const NOTHING: Self = Self::Or(Vec::new());
}

#[derive(Debug)]
pub(super) struct Word {
    pub(super) text: Vec<u8>,
    pub(super) pattern: Pattern,
}

/// How close the words of an intersection must be. A phrase is in order, and has a slop of 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Proximity {
    /// The most other words between them.
    pub(super) slop: Option<usize>,
    pub(super) is_in_order: bool,
}
