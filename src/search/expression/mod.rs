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

impl Operator {
    fn apply(self, a: &Datum, b: &Datum) -> Result<Datum, ErrorText> {
        let order = || match (a, b) {
            _ if a.is_absent() || b.is_absent() => (a.is_absent() == b.is_absent()).then_some(Ordering::Equal),
            (Datum::Number(_), _) | (_, Datum::Number(_)) => a.to_number()?.partial_cmp(&b.to_number()?),
            _ => Some(a.cmp(b)),
        };
        let compute: fn(f64, f64) -> f64 = match self {
            Self::Is(wanted) => return Ok(truth(order() == Some(wanted))),
            Self::IsNot(Ordering::Equal) => return Ok(truth(order() != Some(Ordering::Equal))),
            Self::IsNot(unwanted) => return Ok(truth(order().is_some_and(|order| order != unwanted))),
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
        self.rest.trim_ascii_start().strip_prefix(token.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn expect(&mut self, token: &str) -> Result<(), ErrorText> {
        if self.take(token) { Ok(()) } else { Err(self.error()) }
    }

    /// Takes the leading bytes that `belongs` accepts, and any that follow a backslash.
    fn take_while(&mut self, belongs: &dyn Fn(u8) -> bool) -> Vec<u8> {
        let mut taken = Vec::new();
        while let Some((byte, rest)) = match self.rest {
            [b'\\', byte, rest @ ..] if byte.is_ascii_punctuation() || *byte == b' ' => Some((byte, rest)),
            text => text.split_first().filter(|(byte, _)| belongs(**byte)),
        } {
            taken.push(*byte);
            self.rest = rest;
        }
        taken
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
            while let Some((_, operator)) = LEVELS[level].iter().find(|(token, _)| self.take(token)) {
                // Powers group from the right.
                rest.push((*operator, self.chain(level + usize::from(*operator != Operator::Power))?));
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
            return self.expect(")").map(|()| inner);
        } else if self.take("!") {
            return Ok(Expression::Not(Box::new(self.chain(COMPARISONS)?)));
        } else if self.take("-") {
            let negated = vec![(Operator::Subtract, self.chain(LEVELS.len())?)];
            return Ok(Expression::Chain(Box::new(Expression::Literal(Datum::Number(0.0))), negated));
        } else if self.take("@") {
            let name = Some(self.name()).filter(|name| !name.is_empty()).ok_or_else(|| self.error())?;
            return Ok(Expression::Property((self.resolve)(name.into())?));
        } else if let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.take(quote)) {
            let text = self.take_while(&|byte| byte != quote.as_bytes()[0]);
            return self.expect(quote).map(|()| Expression::Literal(Datum::Text(text.into())));
        }
        self.take("+");
        let start = self.rest.trim_ascii_start();
        self.rest = start;
        let mut word = self.take_while(&|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte));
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
