//! Splits `LMOVE`, `SMOVE` and their variants into commands on one key, for a transaction to execute.

use super::properties::Span;
use super::sequence::{End, timeout_ms};
use super::{Command, ErrorText};

pub(super) const ENDS: [&str; 2] = ["left", "right"];

/// A command's name, key and further arguments.
pub(crate) type Words<'a> = Vec<&'a [u8]>;

/// The source, destination and details of a move.
pub(crate) enum Move<'a> {
    /// `peek` returns the element, which completes `push`.
    Element {
        peek: Words<'a>,
        push: Words<'a>,
        pop: Words<'a>,
    },
    Member {
        from: &'a [u8],
        to: &'a [u8],
        member: &'a [u8],
    },
}

/// Parses the ends and the timeout of `LMOVE`, `RPOPLPUSH` and their blocking forms.
pub(super) fn ends(args: &[&[u8]]) -> Result<(End, End), ErrorText> {
    let (from, to, rest) = match &args[3..] {
        [from, to, rest @ ..] => (End::parse(from, ENDS)?, End::parse(to, ENDS)?, rest),
        rest => (End::Back, End::Front, rest),
    };
    if let [timeout] = rest {
        timeout_ms(timeout)?;
    }
    Ok((from, to))
}

impl<'a> Move<'a> {
    /// Returns `None` for any other command.
    pub(crate) fn parse(command: &Command, args: &[&'a [u8]]) -> Result<Option<Self>, ErrorText> {
        Ok(match command.span {
            Span::MoveElement => {
                let (from, to) = ends(args)?;
                Some(Self::Element {
                    peek: vec![b"lindex", args[1], from.select([b"0", b"-1"])],
                    push: vec![to.select([b"lpush", b"rpush"]), args[2]],
                    pop: vec![from.select([b"lpop", b"rpop"]), args[1]],
                })
            }
            Span::MoveMember => Some(Self::Member { from: args[1], to: args[2], member: args[3] }),
            _ => None,
        })
    }
}
