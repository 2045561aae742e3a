//! The description of a command: what `COMMAND` reports, its handler, and the properties that the server decides by.

use bytes::Bytes;

use super::properties::{Class, Flag, KeyFlags, Proof, Span, Special};
use super::store::Transaction;
use super::{Context, ErrorText, Parsed, container};
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;
use crate::protocol::resp::writer::ReplyWriter;

/// Parses arguments whose count and key lengths are already checked. May move them out.
pub(super) type Parse = fn(&mut Args, &Context) -> Result<Parsed, ErrorText>;

/// Executes a generic command on the coordinator. Receives all arguments, starting with the name; arity is checked.
/// The transaction is on the first key. An error replaces whatever was written to the reply.
pub(crate) type Run = fn(&mut dyn Transaction, &[&[u8]], &mut ReplyWriter<'_>) -> Result<(), ErrorText>;

/// Returns the indices of the keys, at least one, for a command whose other arguments determine them.
pub(super) type FindKeys = fn(&[&[u8]]) -> Result<Vec<usize>, ErrorText>;
pub(super) type ArgsTest = fn(&[&[u8]]) -> bool;

/// Builds a reply from the table and all arguments.
type Introspect = fn(&Table, &[Bytes]) -> Result<Value, ErrorText>;

/// How a command's arguments are processed.
#[derive(Clone, Copy, Debug)]
pub(super) enum Handler {
    /// The receiving node parses them into a request.
    Parse(Parse),
    /// They travel unparsed to the coordinator of the command's first key.
    Generic(Run),
    /// The command replies with a description of other commands.
    Introspect(Introspect),
    /// The command replies with these lines of help for its container.
    Help(&'static [&'static str]),
}

/// The command table, for the commands that describe it and are themselves part of it.
pub(super) struct Table {
    pub(super) commands: &'static [Command],
    pub(super) lookup: fn(&[u8]) -> Option<&'static Command>,
}

impl Table {
    pub(super) fn lookup_full(&self, name: &[u8]) -> Option<&'static Command> {
        match memchr::memchr(b'|', name) {
            None => (self.lookup)(name),
            Some(bar) => (self.lookup)(&name[..bar])?.subcommand(&name[bar + 1..]),
        }
    }
}

/// A command or subcommand, as `COMMAND INFO` and `COMMAND DOCS` describe it. Lists are separated by spaces.
#[derive(Clone, Copy, Debug)]
pub struct Command {
    /// The lower-case name, or `container|name` for a subcommand.
    pub name: &'static str,
    /// The number of arguments, including the command and subcommand names. `-n` means at least `n`.
    pub arity: i32,
    /// Redis's flags.
    pub flags: &'static str,
    /// ACL categories.
    pub categories: &'static str,
    /// Key positions, if the command takes keys.
    pub keys: Option<Keys>,
    /// Hints for cluster clients and proxies.
    pub tips: &'static str,
    /// Documentation group.
    pub group: &'static str,
    /// The Redis version that introduced the command.
    pub since: &'static str,
    /// Time complexity.
    pub complexity: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// The subcommands of a container command.
    pub subcommands: &'static [Command],
    pub(super) handler: Handler,
    /// Overrides `keys`.
    pub(super) find_keys: Option<FindKeys>,
    /// The flags `write` and `denyoom`, which every call needs.
    writes: bool,
    pub(crate) needs_memory: bool,
    /// The flag `fast`.
    pub(crate) is_fast: bool,
    /// The flag `blocking`.
    pub(crate) may_block: bool,
    /// One bit for each [`Flag`].
    properties: u16,
    pub(crate) span: Span,
    pub(crate) special: Special,
    pub(super) proof: Proof,
    key_flags: KeyFlags,
    /// Returns true for the arguments that release 0.3.0 cannot execute.
    pub(super) is_extended: Option<ArgsTest>,
    /// The command that a user's rules must allow, if native clients may send this internal one. Otherwise empty.
    pub(super) equivalent: &'static [&'static str],
}

/// The positions of a command's keys among its arguments.
#[derive(Clone, Copy, Debug)]
pub struct Keys {
    /// Index of the first key.
    pub first: usize,
    /// Index of the last key. A negative index counts from the end.
    pub last: isize,
    /// Distance between consecutive keys.
    pub step: usize,
    /// Redis key specification flags, such as `RW` and `access`.
    pub flags: &'static str,
    /// A note on the flags. May be empty.
    pub notes: &'static str,
}

impl Command {
    /// Returns true if the arguments decide which of them are keys.
    #[doc(hidden)]
    pub fn has_movable_keys(&self) -> bool {
        self.find_keys.is_some()
    }

    pub(crate) const fn new(name: &'static str, arity: i32, parse: Parse) -> Self {
        Self::with_handler(name, arity, Handler::Parse(parse))
    }

    /// Defines a command that needs no operation kind of its own. It must declare its key and its flags.
    pub(super) const fn generic(name: &'static str, arity: i32, run: Run) -> Self {
        Self::with_handler(name, arity, Handler::Generic(run))
    }

    pub(super) const fn introspect(name: &'static str, arity: i32, describe: Introspect) -> Self {
        Self::with_handler(name, arity, Handler::Introspect(describe))
    }

    /// Defines a command that needs a subcommand.
    pub(super) const fn container(
        name: &'static str,
        group: &'static str,
        since: &'static str,
        summary: &'static str,
    ) -> Self {
        Self::new(name, -2, container).flags("", "@slow").about(group, since, "Depends on subcommand.", summary)
    }

    /// Defines the subcommand `HELP`.
    pub(super) const fn help(
        name: &'static str,
        lines: &'static [&'static str],
        categories: &'static str,
        group: &'static str,
        since: &'static str,
    ) -> Self {
        let summary = "Show helpful text about the different subcommands";
        Self::with_handler(name, 2, Handler::Help(lines))
            .flags("loading stale", categories)
            .about(group, since, "O(1)", summary)
    }

    pub(crate) fn is_generic(&self) -> bool {
        matches!(self.handler, Handler::Generic(_))
    }

    const fn with_handler(name: &'static str, arity: i32, handler: Handler) -> Self {
        Self {
            name,
            arity,
            flags: "",
            categories: "",
            keys: None,
            tips: "",
            group: "",
            since: "",
            complexity: "",
            summary: "",
            subcommands: &[],
            handler,
            find_keys: None,
            writes: false,
            needs_memory: false,
            is_fast: false,
            may_block: false,
            properties: 0,
            span: Span::None,
            special: Special::None,
            proof: Proof::None,
            key_flags: KeyFlags::Reported,
            is_extended: None,
            equivalent: &[],
        }
    }

    pub(super) const fn flags(mut self, flags: &'static str, categories: &'static str) -> Self {
        self.flags = flags;
        self.is_fast = contains(flags, "fast");
        self.writes = contains(flags, "write");
        self.needs_memory = contains(flags, "denyoom");
        self.may_block = contains(flags, "blocking");
        self.categories = categories;
        self.with_if(Flag::Admin, contains(flags, "admin"))
            .with_if(Flag::NoAuth, contains(flags, "no_auth"))
            .with_if(Flag::NoScript, contains(flags, "noscript"))
    }

    pub(super) const fn with(self, flag: Flag) -> Self {
        self.with_if(flag, true)
    }

    const fn with_if(self, flag: Flag, is_set: bool) -> Self {
        Self { properties: self.properties & !(1 << flag as u16) | (is_set as u16) << flag as u16, ..self }
    }

    /// Also declares the access to the keys, if it follows from the span. The flags must be set first.
    pub(super) const fn span(mut self, span: Span) -> Self {
        self.span = span;
        match span {
            Span::CountedPop(_) => self.access("RW access delete", "RW access delete"),
            Span::MoveElement | Span::MoveMember => self.access("RW access delete", "RW insert"),
            Span::Combine | Span::GeoSearch if self.writes => self.access("OW update", "RO access"),
            _ => self,
        }
    }

    pub(super) const fn special(self, special: Special) -> Self {
        Self { special, ..self }
    }

    pub(super) const fn proof(self, proof: Proof) -> Self {
        Self { proof, ..self }
    }

    /// Declares the access to the key at the first fixed position, and to the others.
    pub(super) const fn access(self, first: &'static str, others: &'static str) -> Self {
        Self { key_flags: KeyFlags::ByPosition(first, others), ..self }
    }

    pub(super) const fn access_by(self, flags: fn(&[Bytes]) -> Option<&'static str>) -> Self {
        Self { key_flags: KeyFlags::ByArguments(flags), ..self }
    }

    pub(super) const fn extended_if(self, is_extended: ArgsTest) -> Self {
        Self { is_extended: Some(is_extended), ..self }
    }

    /// Declares that release 0.3.0 lacks the command.
    pub(super) const fn extended(self) -> Self {
        Self { is_extended: Some(|_| true), ..self }
    }

    pub(super) const fn equivalent(self, commands: &'static [&'static str]) -> Self {
        Self { equivalent: commands, ..self }
    }

    /// Batches the command like those with the flag `fast`, which Redis does not give it.
    pub(super) const fn like_fast(self) -> Self {
        Self { is_fast: true, ..self }
    }

    pub(crate) const fn keys(self, first: usize, last: isize, step: usize, flags: &'static str) -> Self {
        Self { keys: Some(Keys { first, last, step, flags, notes: "" }), ..self }
    }

    /// Declares the class of a command whose only key is its first argument, and the flags of that key.
    pub(super) const fn on_key(self, class: Class, key_flags: &'static str) -> Self {
        self.on_keys(class, 1, key_flags)
    }

    /// The same for keys up to the index `last`.
    pub(super) const fn on_keys(self, class: Class, last: isize, key_flags: &'static str) -> Self {
        self.flags(class.0, class.1).keys(1, last, 1, key_flags)
    }

    pub(super) const fn find_keys(self, find: FindKeys) -> Self {
        Self { find_keys: Some(find), ..self }
    }

    pub(super) const fn key_notes(mut self, notes: &'static str) -> Self {
        if let Some(keys) = &mut self.keys {
            keys.notes = notes;
        }
        self
    }

    pub(super) const fn tips(self, tips: &'static str) -> Self {
        Self { tips, ..self }
    }

    pub(crate) const fn about(
        mut self,
        group: &'static str,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        self.group = group;
        self.since = since;
        self.complexity = complexity;
        self.summary = summary;
        self.with_if(Flag::StoresData, matches!(group.as_bytes(), b"string" | b"hash" | b"hyperloglog"))
    }

    pub(super) const fn summary(self, summary: &'static str) -> Self {
        Self { summary, ..self }
    }

    pub(super) const fn subcommands(self, subcommands: &'static [Command]) -> Self {
        Self { subcommands, ..self }
    }

    /// Returns true if the command accepts `count` arguments, including its name.
    pub fn takes(&self, count: usize) -> bool {
        let bound = self.arity.unsigned_abs() as usize;
        if self.arity < 0 { count >= bound } else { count == bound }
    }

    /// The indices of the keys among `count` arguments.
    pub fn key_indices(&self, count: usize) -> impl Iterator<Item = usize> + use<> {
        let (range, step) = match self.keys {
            None => (0..0, 1),
            Some(keys) => {
                let end =
                    if keys.last < 0 { count.saturating_add_signed(keys.last + 1) } else { keys.last as usize + 1 };
                (keys.first..end.min(count), keys.step)
            }
        };
        range.step_by(step)
    }

    /// The indices of the keys, including those whose positions depend on other arguments.
    pub(super) fn all_key_indices(&self, args: &[&[u8]]) -> Result<Vec<usize>, ErrorText> {
        self.find_keys.map_or_else(|| Ok(self.key_indices(args.len()).collect()), |find| find(args))
    }

    /// The flags of the key at `index`. They decide the access that a run-time user needs.
    pub(super) fn key_flags(&self, args: &[Bytes], index: usize) -> &'static str {
        let reported = match self.keys {
            Some(keys) => keys.flags,
            None if self.has_flag("readonly") => "RO access",
            None => "RW access update",
        };
        match self.key_flags {
            KeyFlags::Reported => reported,
            KeyFlags::ByPosition(first, _) if self.keys.is_some_and(|keys| keys.first == index) => first,
            KeyFlags::ByPosition(_, others) => others,
            KeyFlags::ByArguments(flags) => flags(args).unwrap_or(reported),
        }
    }

    pub(crate) const fn has(&self, flag: Flag) -> bool {
        self.properties & 1 << flag as u16 != 0
    }

    /// The last word of the name, which selects among the subcommands of a container.
    pub(crate) fn word(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(_, word)| word)
    }

    /// Builds the error for a command that is refused before it runs. Refusing `EXEC` also discards the transaction.
    pub(super) fn refusal(&self, text: Bytes) -> Bytes {
        if self.special != Special::Exec {
            return text;
        }
        [b"EXECABORT Transaction discarded because of: ", text.strip_prefix(b"ERR ").unwrap_or(&text)].concat().into()
    }

    /// Returns true if the command has this Redis flag.
    pub fn has_flag(&self, flag: &str) -> bool {
        self.flags.split(' ').any(|own| own == flag)
    }

    /// Returns true if the command may change keys.
    pub const fn writes(&self) -> bool {
        self.writes
    }

    /// Returns true if the command requires admin rights.
    pub fn is_for_admins(&self) -> bool {
        self.categories.contains("@admin")
    }

    /// Returns true if the audit log records the command: admin commands and flushes.
    pub fn is_audited(&self) -> bool {
        self.has(Flag::Admin) || self.has(Flag::Flushes)
    }

    /// Finds a subcommand by name, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Command> {
        let own = self.name.len() + 1;
        self.subcommands.iter().find(|sub| sub.name.as_bytes()[own..].eq_ignore_ascii_case(name))
    }
}

/// `str::contains` for constants.
pub(super) const fn contains(text: &str, word: &str) -> bool {
    let mut rest = text.as_bytes();
    while let Some((start, _)) = rest.split_at_checked(word.len()) {
        if start.eq_ignore_ascii_case(word.as_bytes()) {
            return true;
        }
        rest = rest.split_at(1).1;
    }
    false
}
