//! Argument checks and table traversals that the libraries share.

use super::state::{Index, Stack, Value};
use super::{Error, Returned, numbers};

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

    /// Pushes an empty table with the capacity that appending `len` elements would give it. Once a table has holes,
    /// its capacity affects its length.
    pub(super) fn push_sequence(&mut self, len: usize) {
        self.push_array(if len == 0 { 0 } else { len.next_power_of_two() });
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
        (at <= self.args()).then(|| self.number(at)).flatten().ok_or_else(|| self.wrong_type(at, function, "number"))
    }

    /// The low 32 bits of an integer argument, which is all that many of Lua's functions read.
    pub(super) fn int_arg(&self, at: Index, function: &str) -> Result<i32, Error> {
        Ok(numbers::to_long(self.number_arg(at, function)?) as i32)
    }

    pub(super) fn integer_arg_or(&self, at: Index, function: &str, default: i64) -> Result<i64, Error> {
        if self.arg(at) == Value::Nil { Ok(default) } else { self.number_arg(at, function).map(numbers::to_long) }
    }

    /// Counts a step of work on a buffer outside the Lua heap, and stops the script if the buffer is too large.
    pub(super) fn check_buffer(&mut self, bytes: usize) -> Result<(), Error> {
        if bytes > BUFFER_BYTES_MAX { Err(self.run().out_of_memory()) } else { self.run().work(1) }
    }

    /// Visits and counts the keys of the table on top. Returns `None` at a key that is not a positive integer.
    pub(super) fn array_keys(&mut self, mut visit: impl FnMut(f64)) -> Result<Option<usize>, Error> {
        let mut count = 0;
        // Finding a key can take long in a table that was once large.
        self.check_limits()?;
        self.push(Value::Nil);
        while self.next_pair(-2) {
            self.pop(1);
            match self.get(-1) {
                Value::Number(key) if key >= 1.0 && key.floor() == key => visit(key),
                _ => {
                    self.pop(1);
                    return Ok(None);
                }
            }
            count += 1;
        }
        Ok(Some(count))
    }

    /// Counts the pairs of the table on top.
    pub(super) fn count_pairs(&mut self) -> Result<usize, Error> {
        let mut count = 0;
        self.for_each_pair(|stack| {
            count += 1;
            stack.pop(2);
            Ok(())
        })?;
        Ok(count)
    }

    /// Visits the table on top in the order of `pairs`. `visit` finds the key on top and the value below it, and pops both.
    pub(super) fn for_each_pair(&mut self, mut visit: impl FnMut(&mut Self) -> Result<(), Error>) -> Result<(), Error> {
        self.push(Value::Nil);
        while self.next_pair(-2) {
            self.push_copy(-2);
            visit(self)?;
        }
        self.check_limits()
    }
}
