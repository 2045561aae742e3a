//! Argument checks and table traversals that the libraries share.

use super::state::{Index, Stack, Value};
use super::{Error, Returned};

/// The maximum size of a reply, an encoded value or a command's arguments.
const BUFFER_BYTES_MAX: usize = 128 * 1024 * 1024;

impl Value<'_> {
    pub(super) fn type_name(self) -> &'static str {
        match self {
            Self::Nil => "nil",
            Self::Bool(_) => "boolean",
            Self::Number(_) => "number",
            Self::String(_) => "string",
            Self::Table => "table",
            Self::Null => "userdata",
            Self::Function => "function",
            Self::Thread => "thread",
        }
    }

    pub(super) fn is_true(self) -> bool {
        !matches!(self, Self::Nil | Self::Bool(false))
    }
}

pub(super) fn bad_argument(at: Index, function: &str, problem: &str) -> Error {
    format!("bad argument #{at} to '{function}' ({problem})").into()
}

impl<'a> Stack<'a> {
    pub(super) fn push_bytes(&mut self, bytes: &[u8]) {
        self.push(Value::String(bytes));
    }

    /// Pushes the only result of a function.
    pub(super) fn result(&mut self, value: Value<'_>) -> Returned {
        self.push(value);
        Ok(1)
    }

    /// Pushes a field of a table, whose index must not be relative to the top.
    pub(super) fn push_field(&mut self, table: Index, name: &[u8]) -> Value<'_> {
        self.push_bytes(name);
        self.raw_get(table);
        self.get(-1)
    }

    /// Sets a field of the table on top.
    pub(super) fn set_field(&mut self, name: &str, value: Value<'_>) {
        self.push_bytes(name.as_bytes());
        self.push(value);
        self.raw_set(-3);
    }

    /// Pushes a table with one field.
    pub(super) fn push_record(&mut self, name: &str, value: Value<'_>) {
        self.push(Value::Table);
        self.set_field(name, value);
    }

    fn wrong_type(&self, at: Index, function: &str, expected: &str) -> Error {
        let found = if at > self.args() { "no value" } else { self.arg(at).type_name() };
        bad_argument(at, function, &format!("{expected} expected, got {found}"))
    }

    pub(super) fn string_arg(&mut self, at: Index, function: &str) -> Result<&'a [u8], Error> {
        if let Value::Number(_) = self.arg(at) {
            self.text(at);
        }
        if let Value::String(text) = self.arg(at) { Ok(text) } else { Err(self.wrong_type(at, function, "string")) }
    }

    pub(super) fn number_arg(&self, at: Index, function: &str) -> Result<f64, Error> {
        self.number(at).filter(|_| at <= self.args()).ok_or_else(|| self.wrong_type(at, function, "number"))
    }

    pub(super) fn integer_arg_or(&self, at: Index, function: &str, default: i64) -> Result<i64, Error> {
        if self.arg(at) == Value::Nil { Ok(default) } else { Ok(self.number_arg(at, function)? as i64) }
    }

    /// Counts a step of work on a buffer outside the Lua heap, and stops the script if the buffer is too large.
    pub(super) fn check_buffer(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > BUFFER_BYTES_MAX { Err(self.run().out_of_memory()) } else { self.run().work(1) }
    }

    /// The number of keys and the highest key of the table on top, if all keys are positive integers.
    pub(super) fn array_shape(&mut self) -> Result<Option<(usize, usize)>, Error> {
        let (mut count, mut highest) = (0, 0);
        // Finding a key can take long in a table that was once large.
        self.check_limits()?;
        self.push(Value::Nil);
        while self.next_pair(-2) {
            self.pop(1);
            match self.get(-1) {
                Value::Number(key) if key >= 1.0 && key.fract() == 0.0 => highest = highest.max(key as usize),
                _ => {
                    self.pop(1);
                    return Ok(None);
                }
            }
            count += 1;
        }
        Ok(Some((count, highest)))
    }

    /// Encodes each pair of the table on top. `encode` finds the key on top and the value below it, and pops both.
    /// The result is sorted, because LuaJIT's order varies between runs and scripts compare encoded values.
    pub(super) fn encode_pairs(
        &mut self,
        out: &mut Vec<u8>,
        mut encode: impl FnMut(&mut Self, &mut Vec<u8>) -> Result<(), Error>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let mut starts = Vec::new();
        self.push(Value::Nil);
        while self.next_pair(-2) {
            starts.push(out.len());
            self.push_copy(-2);
            encode(self, out)?;
        }
        let mut pairs: Vec<_> = starts.into_iter().rev().map(|start| out.split_off(start)).collect();
        pairs.sort_unstable();
        self.check_limits()?;
        Ok(pairs)
    }
}
