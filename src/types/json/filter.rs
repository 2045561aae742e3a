//! Evaluates the conditions of filters, and compares values.

use std::cmp::Ordering;

use super::document::{Document, Kind};
use super::number::Number;
use super::path::{Condition, Operator, Term};
use super::select::Selector;
use super::text;
use crate::base::error::ErrorText;

impl<'a> Selector<'a> {
    /// A comparison holds if it does for any pair of selected values. `!=` is the negation of `==`.
    pub(super) fn test(&mut self, condition: &Condition, current: &'a [u8]) -> Result<bool, ErrorText> {
        self.charge(0)?;
        match condition {
            Condition::Any(conditions) | Condition::All(conditions) => {
                let decisive = matches!(condition, Condition::Any(_));
                for condition in conditions {
                    if self.test(condition, current)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Condition::Exists(term) => Ok(!self.evaluate(term, current)?.is_empty()),
            Condition::Compare(left, operator, right) => {
                let left = self.evaluate(left, current)?;
                let right = self.evaluate(right, current)?;
                let is_negated = matches!(operator, Operator::NotEqual);
                for a in left {
                    for b in &right {
                        if self.compare(a, *operator, b)? {
                            return Ok(!is_negated);
                        }
                    }
                }
                Ok(is_negated)
            }
        }
    }

    fn evaluate<'t>(&mut self, term: &'t Term, current: &'a [u8]) -> Result<Vec<&'t [u8]>, ErrorText>
    where
        'a: 't,
    {
        let (start, steps) = match term {
            Term::Literal(text) => return Ok(vec![text]),
            Term::Current(steps) => (current, steps),
            Term::Root(steps) => (self.document.root(), steps),
        };
        Ok(self.select_from(start, steps, false)?.iter().map(|found| found.value).collect())
    }

    fn compare(&mut self, a: &[u8], operator: Operator, b: &[u8]) -> Result<bool, ErrorText> {
        let holds = match operator {
            Operator::Equal | Operator::NotEqual => return self.equals(a, self.document, b, false),
            Operator::Matches => return self.matches(a, b),
            Operator::Less => Ordering::is_lt,
            Operator::LessOrEqual => Ordering::is_le,
            Operator::Greater => Ordering::is_gt,
            Operator::GreaterOrEqual => Ordering::is_ge,
        };
        self.charge(a.len() + b.len())?;
        let order = match Kind::of(a) {
            kind if kind != Kind::of(b) => None,
            Kind::Null | Kind::Boolean => Some(a.cmp(b)),
            Kind::Number => Number::of(a).zip(Number::of(b)).and_then(|(a, b)| a.compare(b)),
            Kind::String => Some(text::string(a).cmp(&text::string(b))),
            Kind::Array | Kind::Object => None,
        };
        Ok(order.is_some_and(holds))
    }

    /// Compares a value with one of `other`. The order of an object's members does not matter. If `is_strict`, an
    /// integer differs from every float.
    pub(crate) fn equals(
        &mut self,
        a: &[u8],
        other: Document<'_>,
        b: &[u8],
        is_strict: bool,
    ) -> Result<bool, ErrorText> {
        let document = self.document;
        let kind = Kind::of(a);
        self.charge(a.len().min(b.len()))?;

        if let Some((a, b)) = Number::of(a).zip(Number::of(b)) {
            let is_alike = matches!(a, Number::Integer(_)) == matches!(b, Number::Integer(_));
            return Ok(a.compare(b) == Some(Ordering::Equal) && (is_alike || !is_strict));
        } else if kind != Kind::of(b) || !matches!(kind, Kind::Array | Kind::Object) {
            return Ok(a == b);
        }

        self.charge(a.len() + b.len())?;
        if document.len(a) != other.len(b) {
            return Ok(false);
        }

        for (ours, theirs) in document.members(a).zip(other.members(b)) {
            let value = if ours.name == theirs.name {
                theirs.value
            } else {
                self.charge(b.len())?;
                let Some((_, value)) = other.find(b, ours.name) else { return Ok(false) };
                value
            };
            if !self.equals(ours.value, other, value, is_strict)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
