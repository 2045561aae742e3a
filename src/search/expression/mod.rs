//! The expressions of `APPLY` and `FILTER`. Arithmetic on an absent value gives an absent value.

use std::cmp::Ordering;

use bytes::Bytes;

use self::functions::Function;
use super::args::shown;
use super::datum::Datum;
use super::limits::{Budget, NESTING_MAX};
use crate::base::error::ErrorText;
use crate::types::double;

mod functions;

/// The binary operators, from the lowest precedence to the highest.
const LEVELS: [&[(&str, Operator)]; 6] = {
    use Operator::*;
    use Ordering::*;
    [
        &[("||", Or)],
        &[("&&", And)],
        &[
            ("==", Is(Equal)),
            ("!=", IsNot(Equal)),
            ("<=", IsNot(Greater)),
            (">=", IsNot(Less)),
            ("<", Is(Less)),
            (">", Is(Greater)),
        ],
        &[("+", Add), ("-", Subtract)],
        &[("*", Multiply), ("/", Divide), ("%", Remainder)],
        &[("^", Power)],
    ]
};
/// The position of the comparisons in [`LEVELS`].
const COMPARISONS: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Operator {
    Or,
    And,
    Is(Ordering),
    IsNot(Ordering),
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
    Power,
}

#[derive(Debug)]
pub(super) enum Expression {
    Literal(Datum),
    /// A position in the row.
    Property(usize),
    Not(Box<Expression>),
    /// Operators of one precedence, from left to right.
    Chain(Box<Expression>, Vec<(Operator, Expression)>),
    Call(&'static Function, Vec<Expression>),
}

/// Returns the position in the row of the property with this name.
pub(super) type Resolve<'a> = &'a mut dyn FnMut(Bytes) -> Result<usize, ErrorText>;

fn truth(is_true: bool) -> Datum {
    Datum::Number(is_true.into())
}

impl Expression {
    pub(super) fn parse(text: &[u8], resolve: Resolve<'_>) -> Result<Self, ErrorText> {
        let mut parser = Parser { text, rest: text, nesting: 0, resolve };
        let expression = parser.chain(0)?;
        if parser.rest.trim_ascii().is_empty() { Ok(expression) } else { Err(parser.error()) }
    }

    pub(super) fn evaluate(&self, row: &[Datum], budget: &Budget<'_>) -> Result<Datum, ErrorText> {
        budget.spend(1)?;

        match self {
            Self::Literal(value) => Ok(value.clone()),
            Self::Property(position) => Ok(row[*position].clone()),
            Self::Not(inner) => Ok(truth(!inner.evaluate(row, budget)?.is_true())),
            Self::Chain(first, rest) => {
                let mut value = first.evaluate(row, budget)?;
                for (operator, operand) in rest {
                    value = match operator {
                        Operator::Or => truth(value.is_true() || operand.evaluate(row, budget)?.is_true()),
                        Operator::And => truth(value.is_true() && operand.evaluate(row, budget)?.is_true()),
                        _ => operator.apply(&value, &operand.evaluate(row, budget)?)?,
                    };
                }
                Ok(value)
            }
            Self::Call(function, operands) => {
                let mut values = Vec::with_capacity(operands.len());
                for operand in operands {
                    values.push(operand.evaluate(row, budget)?);
                }
                function.call(&values, budget)
            }
        }
    }
}

/// Compares as numbers if either value is one. An absent value equals another, and has no order with the rest.
fn compare(a: &Datum, b: &Datum) -> Option<Ordering> {
    match (a, b) {
        _ if a.is_absent() || b.is_absent() => (a.is_absent() == b.is_absent()).then_some(Ordering::Equal),
        (Datum::Number(_), _) | (_, Datum::Number(_)) => a.to_number()?.partial_cmp(&b.to_number()?),
        _ => Some(a.cmp(b)),
    }
}

impl Operator {
    /// `||` and `&&` never get here, because [`Expression::evaluate`] short-circuits them.
    fn apply(self, a: &Datum, b: &Datum) -> Result<Datum, ErrorText> {
        let compute: fn(f64, f64) -> f64 = match self {
            Self::Is(wanted) => return Ok(truth(compare(a, b) == Some(wanted))),
            Self::IsNot(Ordering::Equal) => return Ok(truth(compare(a, b) != Some(Ordering::Equal))),
            Self::IsNot(unwanted) => return Ok(truth(compare(a, b).is_some_and(|order| order != unwanted))),
            _ if a.is_absent() || b.is_absent() => return Ok(Datum::Missing),
            Self::Or | Self::And | Self::Add => |a, b| a + b,
            Self::Subtract => |a, b| a - b,
            Self::Multiply => |a, b| a * b,
            Self::Divide => |a, b| a / b,
            Self::Remainder => |a, b| a % b,
            Self::Power => f64::powf,
        };

        let (a, b) = a.to_number().zip(b.to_number()).ok_or("Could not convert value to a number")?;
        Ok(Datum::Number(compute(a, b)))
    }
}

struct Parser<'a> {
    text: &'a [u8],
    rest: &'a [u8],
    nesting: usize,
    resolve: Resolve<'a>,
}

impl<'a> Parser<'a> {
    fn error(&self) -> ErrorText {
        let near = self.rest.trim_ascii_start();
        format!("Syntax error at offset {} near '{}'", self.text.len() - near.len(), shown(near)).into()
    }

    fn take(&mut self, token: &str) -> bool {
        let Some(rest) = self.rest.trim_ascii_start().strip_prefix(token.as_bytes()) else { return false };
        self.rest = rest;
        true
    }

    fn take_operator(&mut self, level: usize) -> Option<Operator> {
        for &(token, operator) in LEVELS[level] {
            if self.take(token) {
                return Some(operator);
            }
        }
        None
    }

    fn expect(&mut self, token: &str) -> Result<(), ErrorText> {
        if self.take(token) { Ok(()) } else { Err(self.error()) }
    }

    /// Takes the leading bytes that `belongs` accepts, and any that follow a backslash.
    fn take_while(&mut self, belongs: &dyn Fn(u8) -> bool) -> Vec<u8> {
        let mut taken = Vec::new();
        loop {
            let (byte, rest) = match self.rest {
                [b'\\', byte, rest @ ..] if byte.is_ascii_punctuation() || *byte == b' ' => (byte, rest),
                [byte, rest @ ..] if belongs(*byte) => (byte, rest),
                _ => return taken,
            };
            taken.push(*byte);
            self.rest = rest;
        }
    }

    fn name(&mut self) -> Vec<u8> {
        self.take_while(&|byte| byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii())
    }

    /// An expression whose operators have this level or a higher one.
    fn chain(&mut self, level_min: usize) -> Result<Expression, ErrorText> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err(format!("Syntax error: an expression may have at most {NESTING_MAX} levels").into());
        }

        let mut expression = self.operand()?;
        for level in (level_min..LEVELS.len()).rev() {
            let mut rest = Vec::new();
            while let Some(operator) = self.take_operator(level) {
                // Powers group from the right.
                let operand_level = if operator == Operator::Power { level } else { level + 1 };
                rest.push((operator, self.chain(operand_level)?));
            }
            if !rest.is_empty() {
                expression = Expression::Chain(Box::new(expression), rest);
            }
        }

        self.nesting -= 1;
        Ok(expression)
    }

    fn operand(&mut self) -> Result<Expression, ErrorText> {
        if self.take("(") {
            let inner = self.chain(0)?;
            self.expect(")")?;
            Ok(inner)
        } else if self.take("!") {
            // `!` negates a whole comparison: `!@a == 1` means `!(@a == 1)`.
            Ok(Expression::Not(Box::new(self.chain(COMPARISONS)?)))
        } else if self.take("-") {
            let zero = Expression::Literal(Datum::Number(0.0));
            // The sign binds more tightly than any binary operator: `-2^2` is 4.
            let operand = self.chain(LEVELS.len())?;
            Ok(Expression::Chain(Box::new(zero), vec![(Operator::Subtract, operand)]))
        } else if self.take("@") {
            self.property()
        } else if self.take("\"") {
            self.string("\"")
        } else if self.take("'") {
            self.string("'")
        } else {
            self.literal_or_call()
        }
    }

    /// What follows `@`.
    fn property(&mut self) -> Result<Expression, ErrorText> {
        let name = self.name();
        if name.is_empty() {
            return Err(self.error());
        }
        (self.resolve)(name.into()).map(Expression::Property)
    }

    /// What follows an opening quote.
    fn string(&mut self, quote: &str) -> Result<Expression, ErrorText> {
        let text = self.take_while(&|byte| byte != quote.as_bytes()[0]);
        self.expect(quote)?;
        Ok(Expression::Literal(Datum::Text(text.into())))
    }

    fn literal_or_call(&mut self) -> Result<Expression, ErrorText> {
        self.take("+");
        let start = self.rest.trim_ascii_start();
        self.rest = start;
        let mut word = self.take_while(&|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte));

        // The sign of an exponent, as in `1e-3`, belongs to the number.
        if let ([b'0'..=b'9', .., b'e' | b'E'], [sign @ (b'-' | b'+'), rest @ ..]) = (&word[..], self.rest) {
            self.rest = rest;
            word = [word, vec![*sign], self.name()].concat();
        }

        if let Some(number) = double::parse(&word) {
            Ok(Expression::Literal(Datum::Number(number)))
        } else if word.eq_ignore_ascii_case(b"null") {
            Ok(Expression::Literal(Datum::Null))
        } else if !word.is_empty() && self.take("(") {
            self.call(&word)
        } else {
            self.rest = start;
            Err(self.error())
        }
    }

    fn call(&mut self, name: &[u8]) -> Result<Expression, ErrorText> {
        let mut operands = Vec::new();
        while !self.take(")") {
            if !operands.is_empty() {
                self.expect(",")?;
            }
            operands.push(self.chain(0)?);
        }
        Ok(Expression::Call(Function::find(name, operands.len())?, operands))
    }
}
