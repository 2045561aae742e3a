//! Finds the values that a path selects, within a budget that grows with the size of the document.

use super::document::{Document, Kind};
use super::path::Step;
use super::pattern::Patterns;
use crate::base::error::ErrorText;

/// The budget in units of about a nanosecond: a base, and an allowance for each stored byte.
pub(crate) const WORK_BASE: usize = 1 << 27;
const WORK_PER_BYTE: usize = 64;
/// The cost of visiting a value, apart from its bytes.
const VISIT_WORK: usize = 32;
/// A step may select this many values, and one more for each stored byte, up to the maximum.
const VALUES_BASE: usize = 1 << 16;
const VALUES_MAX: usize = 1 << 23;
const TOO_COSTLY: &str = "ERR the path would take too long for this document, nothing was done";
const TOO_MANY: &str = "ERR the path selects too many values, nothing was done";
/// The link of the root, and of a value whose location is not recorded.
const NO_LINK: usize = usize::MAX;

/// A selected value.
#[derive(Clone, Copy)]
pub(crate) struct Match<'a> {
    /// In stored form.
    pub(crate) value: &'a [u8],
    /// An index into `parent_links`.
    link: usize,
}

/// Evaluates the paths of one command.
pub(crate) struct Selector<'a> {
    pub(crate) document: Document<'a>,
    pub(crate) work_left: usize,
    values_max: usize,
    /// The memory that the command may use for changes at the selected locations.
    pub(crate) spare_bytes: usize,
    /// For each visited value, the link of its container and its position there.
    parent_links: Vec<(usize, usize)>,
    pub(super) patterns: Patterns,
}

/// Counts a negative index from the end, and clamps it to the array and the position after it.
pub(crate) fn clamp_index(index: i64, len: usize) -> usize {
    let len = len as i64;
    (if index < 0 { index.saturating_add(len) } else { index }).clamp(0, len) as usize
}

impl<'a> Selector<'a> {
    pub(crate) fn new(document: Document<'a>) -> Self {
        Self::with_base(document, WORK_BASE)
    }

    /// For a command with several documents or paths, which share one [`WORK_BASE`].
    pub(crate) fn with_base(document: Document<'a>, base: usize) -> Self {
        let bytes = document.0.memory();
        Self {
            document,
            work_left: base + WORK_PER_BYTE * bytes,
            values_max: (VALUES_BASE + bytes).min(VALUES_MAX),
            spare_bytes: usize::MAX,
            parent_links: Vec::new(),
            patterns: Patterns::default(),
        }
    }

    /// Counts a visit that takes this much more work.
    pub(crate) fn charge(&mut self, work: usize) -> Result<(), ErrorText> {
        self.work_left = self.work_left.saturating_sub(work.saturating_add(VISIT_WORK));
        if self.work_left == 0 { Err(TOO_COSTLY.into()) } else { Ok(()) }
    }

    pub(crate) fn values(&mut self, steps: &[Step]) -> Result<Vec<Match<'a>>, ErrorText> {
        self.select_from(self.document.root(), steps, false)
    }

    /// The locations of the selected values.
    pub(crate) fn locations(&mut self, steps: &[Step]) -> Result<Vec<Vec<usize>>, ErrorText> {
        let mut locations = Vec::new();
        for found in self.select_from(self.document.root(), steps, true)? {
            let mut location = Vec::new();
            let mut link = found.link;
            while let Some(&(container, position)) = self.parent_links.get(link) {
                self.charge(0)?;
                location.push(position);
                link = container;
            }
            location.reverse();
            locations.push(location);
        }
        Ok(locations)
    }

    pub(super) fn select_from(
        &mut self,
        value: &'a [u8],
        steps: &[Step],
        has_links: bool,
    ) -> Result<Vec<Match<'a>>, ErrorText> {
        let mut found = Found { matches: vec![Match { value, link: NO_LINK }], has_links };
        for step in steps {
            self.charge(0)?;
            for container in std::mem::take(&mut found.matches) {
                self.apply(step, container, &mut found)?;
            }
        }
        Ok(found.matches)
    }

    fn apply(&mut self, step: &Step, container: Match<'a>, found: &mut Found<'a>) -> Result<(), ErrorText> {
        let document = self.document;
        let value = container.value;
        let is_array = Kind::of(value) == Kind::Array;
        self.charge(value.len())?;

        match step {
            Step::Descendants => {
                found.matches.push(container);
                self.descend(container, found)?;
            }
            Step::All => {
                for (position, member) in document.members(value).enumerate() {
                    self.add(container, position, member.value, found)?;
                }
            }
            Step::Filter(condition) => {
                for (position, member) in document.members(value).enumerate() {
                    if self.test(condition, member.value)? {
                        self.add(container, position, member.value, found)?;
                    }
                }
            }
            Step::Names(names) => {
                for name in names {
                    self.charge(value.len() + name.len())?;
                    if let Some((position, member)) = document.find(value, name) {
                        self.add(container, position, member, found)?;
                    }
                }
            }
            Step::Indices(indices) if is_array => {
                let len = document.len(value);
                for position in indices.iter().map(|index| clamp_index(*index, len)) {
                    self.charge(value.len())?;
                    if let Some(member) = document.members_from(value, position).next() {
                        self.add(container, position, member.value, found)?;
                    }
                }
            }
            Step::Slice { start, end, stride } if is_array => {
                let [start, end] = [start, end].map(|index| clamp_index(*index, document.len(value)));
                for (position, member) in (start..end).zip(document.members_from(value, start)) {
                    match (position - start) % stride {
                        0 => self.add(container, position, member.value, found)?,
                        _ => self.charge(0)?,
                    }
                }
            }
            Step::Indices(_) | Step::Slice { .. } => {}
        }
        Ok(())
    }

    /// Adds the arrays and objects inside a value, in pre-order. No step selects anything from other values.
    fn descend(&mut self, container: Match<'a>, found: &mut Found<'a>) -> Result<(), ErrorText> {
        for (position, member) in self.document.members(container.value).enumerate() {
            self.charge(0)?;
            if matches!(Kind::of(member.value), Kind::Array | Kind::Object) {
                self.charge(member.value.len())?;
                self.add(container, position, member.value, found)?;
                self.descend(found.matches[found.matches.len() - 1], found)?;
            }
        }
        Ok(())
    }

    fn add(
        &mut self,
        container: Match<'a>,
        position: usize,
        value: &'a [u8],
        found: &mut Found<'a>,
    ) -> Result<(), ErrorText> {
        if found.matches.len() >= self.values_max {
            return Err(TOO_MANY.into());
        }
        found.matches.push(Match { value, link: if found.has_links { self.parent_links.len() } else { NO_LINK } });
        if found.has_links {
            self.parent_links.push((container.link, position));
        }
        self.charge(0)
    }
}

/// The result of the current step.
struct Found<'a> {
    matches: Vec<Match<'a>>,
    has_links: bool,
}
