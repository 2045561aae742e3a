//! One set of command, key and channel permissions, which Redis calls a selector.

use super::{CheckName, Reason, SYNTAX, UNKNOWN_NAME};
use crate::base::glob;
use crate::base::limits::{CHANNEL_BYTES_MAX, PATTERN_BYTES_MAX};

/// Maximum key patterns, and maximum channel patterns. A request may be checked against all of them.
const PATTERNS_MAX: usize = 256;
/// Maximum command and category rules. Redis has about 400 commands and subcommands.
const COMMAND_RULES_MAX: usize = 1024;

/// The categories of Redis 8.8. None is a prefix of another.
pub(crate) const CATEGORIES: &str = "keyspace read write set sortedset list hash string array bitmap hyperloglog geo \
    stream pubsub admin fast slow blocking dangerous connection transaction scripting json bloom search";
/// The categories of the other modules of Redis 8 and Valkey. Trellis has none of their commands.
const EMPTY_CATEGORIES: &str = "cms cuckoo tdigest timeseries topk";

const NO_DATABASE_RULES: &str = "A user cannot be restricted to some databases. Use key patterns instead";
const KEY_AFTER_ALL: &str = "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
                             have any effect. Try 'resetkeys' to start with an empty list of patterns";
const CHANNEL_AFTER_ALL: &str = "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and \
                                 does not have any effect. Try 'resetchannels' to start with an empty list of channels";

/// What a pattern grants, or what a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyAccess {
    pub(crate) reads: bool,
    pub(crate) writes: bool,
}

impl KeyAccess {
    /// For commands such as `EXISTS`, which any matching pattern allows.
    pub(crate) const METADATA: Self = Self { reads: false, writes: false };
    pub(crate) const READ: Self = Self { reads: true, writes: false };
    pub(crate) const READ_WRITE: Self = Self { reads: true, writes: true };

    fn includes(self, other: Self) -> bool {
        (self.reads || !other.reads) && (self.writes || !other.writes)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Selector {
    /// Applies to the commands that no rule in `commands` matches.
    allows_other_commands: bool,
    /// `command`, `command|argument` or `@category` in lower case, and whether it is allowed. The last match decides.
    commands: Vec<(String, bool)>,
    keys: Vec<(Vec<u8>, KeyAccess)>,
    channels: Vec<Vec<u8>>,
}

impl Selector {
    pub(super) const NONE: Self =
        Self { allows_other_commands: false, commands: Vec::new(), keys: Vec::new(), channels: Vec::new() };

    /// Parses the rules between a pair of parentheses.
    pub(super) fn parse(text: &[u8], check_name: CheckName) -> Result<Self, Reason> {
        let mut selector = Self::NONE;
        for rule in text.split(u8::is_ascii_whitespace).filter(|rule| !rule.is_empty()) {
            // It would end the selector when the canonical text is parsed.
            if rule.ends_with(b")") {
                return Err(SYNTAX.into());
            }
            selector.apply(rule, check_name)?;
        }
        Ok(selector)
    }

    pub(super) fn apply(&mut self, rule: &[u8], check_name: CheckName) -> Result<(), Reason> {
        let is = |name: &str| rule.eq_ignore_ascii_case(name.as_bytes());
        match rule {
            _ if is("allkeys") || is("~*") => self.keys = vec![(b"*".to_vec(), KeyAccess::READ_WRITE)],
            _ if is("resetkeys") => self.keys.clear(),
            _ if is("allchannels") || is("&*") => self.channels = vec![b"*".to_vec()],
            _ if is("resetchannels") => self.channels.clear(),
            _ if is("allcommands") || is("+@all") => {
                self.allows_other_commands = true;
                self.commands = Vec::new();
            }
            _ if is("nocommands") || is("-@all") => {
                self.allows_other_commands = false;
                self.commands = Vec::new();
            }
            _ if is("alldbs") => {}
            _ if is("resetdbs") => return Err(NO_DATABASE_RULES.into()),
            [b'd' | b'D', b'b' | b'B', b'=', ..] => return Err(NO_DATABASE_RULES.into()),
            [b'~' | b'%', ..] if self.has_all_keys(KeyAccess::READ_WRITE) => return Err(KEY_AFTER_ALL.into()),
            [b'~', pattern @ ..] => self.add_key_pattern(pattern, KeyAccess::READ_WRITE)?,
            [b'%', rest @ ..] => {
                let mut parts = rest.splitn(2, |byte| *byte == b'~');
                let letters = parts.next().unwrap_or_default().to_ascii_uppercase();
                if letters.is_empty() || letters.iter().any(|letter| !b"RW".contains(letter)) {
                    return Err(SYNTAX.into());
                }
                let access = KeyAccess { reads: letters.contains(&b'R'), writes: letters.contains(&b'W') };
                self.add_key_pattern(parts.next().unwrap_or_default(), access)?;
            }
            [b'&', ..] if self.has_all_channels() => return Err(CHANNEL_AFTER_ALL.into()),
            [b'&', pattern @ ..] if self.channels.iter().any(|known| known == pattern) => {}
            [b'&', pattern @ ..] => self.channels.push(new_pattern(pattern, self.channels.len())?),
            [sign @ (b'+' | b'-'), name @ ..] => self.add_command_rule(name, *sign == b'+', check_name)?,
            _ => return Err(SYNTAX.into()),
        }
        Ok(())
    }

    fn add_key_pattern(&mut self, pattern: &[u8], access: KeyAccess) -> Result<(), Reason> {
        match self.keys.iter_mut().find(|(known, _)| known == pattern) {
            Some((_, known)) => {
                *known = KeyAccess { reads: known.reads || access.reads, writes: known.writes || access.writes };
            }
            None => self.keys.push((new_pattern(pattern, self.keys.len())?, access)),
        }
        if self.has_all_keys(KeyAccess::READ_WRITE) {
            self.keys.retain(|(pattern, _)| pattern == b"*");
        }
        Ok(())
    }

    fn add_command_rule(&mut self, name: &[u8], is_allowed: bool, check_name: CheckName) -> Result<(), Reason> {
        let name = str::from_utf8(name).ok().filter(|_| !has_separator(name)).ok_or(UNKNOWN_NAME)?.to_ascii_lowercase();
        match name.strip_prefix('@') {
            Some(category) if is_listed(CATEGORIES, category) || is_listed(EMPTY_CATEGORIES, category) => {}
            Some(_) => return Err(UNKNOWN_NAME.into()),
            None => check_name(&name, is_allowed)?,
        }
        self.commands.retain(|(earlier, _)| !is_same_or_subcommand(earlier, &name));
        if self.commands.len() == COMMAND_RULES_MAX {
            return Err(format!("A user may have at most {COMMAND_RULES_MAX} command rules").into());
        }
        self.commands.push((name, is_allowed));
        Ok(())
    }

    /// Returns true if the rules allow a command, given its full name and its categories.
    pub(crate) fn allows_command(&self, name: &str, categories: &str, first_arg: &[u8]) -> bool {
        let matches = |rule: &str| {
            if rule.starts_with('@') {
                return categories.contains(rule);
            }
            let required_arg = rule.strip_prefix(name).and_then(|rest| rest.strip_prefix('|'));
            is_same_or_subcommand(name, rule)
                || required_arg.is_some_and(|arg| first_arg.eq_ignore_ascii_case(arg.as_bytes()))
        };
        let last = self.commands.iter().rev().find(|(rule, _)| matches(rule));
        last.map_or(self.allows_other_commands, |(_, is_allowed)| *is_allowed)
    }

    fn key_patterns(&self, access: KeyAccess) -> impl Iterator<Item = &[u8]> {
        self.keys.iter().filter(move |(_, granted)| granted.includes(access)).map(|(pattern, _)| &pattern[..])
    }

    /// One pattern must grant all of `access`, as in Redis.
    pub(crate) fn allows_key(&self, key: &[u8], access: KeyAccess) -> bool {
        self.key_patterns(access).any(|pattern| matches(pattern, key))
    }

    /// Returns true if a pattern of the form `literal*` allows every key that starts with `prefix`.
    pub(crate) fn allows_prefix(&self, prefix: &[u8], access: KeyAccess) -> bool {
        let mut starts = self.key_patterns(access).filter_map(|pattern| pattern.strip_suffix(b"*"));
        starts.any(|start| prefix.starts_with(start) && !start.iter().any(|byte| b"*?[\\".contains(byte)))
    }

    pub(crate) fn has_some_keys(&self, access: KeyAccess) -> bool {
        self.key_patterns(access).next().is_some()
    }

    pub(crate) fn has_all_keys(&self, access: KeyAccess) -> bool {
        self.key_patterns(access).any(|pattern| pattern == b"*")
    }

    /// A pattern of channels is allowed only if it equals one in the rules, as in Redis.
    pub(crate) fn allows_channel(&self, name: &[u8], is_pattern: bool) -> bool {
        self.has_all_channels()
            || self.channels.iter().any(|pattern| if is_pattern { pattern == name } else { matches(pattern, name) })
    }

    pub(crate) fn has_all_channels(&self) -> bool {
        self.channels.first().is_some_and(|pattern| pattern == b"*")
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.allows_other_commands
            && self.commands.iter().all(|(_, is_allowed)| *is_allowed)
            && self.has_all_keys(KeyAccess::READ_WRITE)
    }

    /// The rules for commands, for keys and for channels, as `ACL GETUSER` shows them.
    pub(crate) fn describe(&self) -> [Vec<u8>; 3] {
        let sign = |is_allowed| if is_allowed { "+" } else { "-" };
        let mut texts = [Vec::new(), Vec::new(), Vec::new()];
        let [commands, keys, channels] = &mut texts;
        put_rule(commands, sign(self.allows_other_commands), b"@all");
        for (name, is_allowed) in &self.commands {
            put_rule(commands, sign(*is_allowed), name.as_bytes());
        }
        for (pattern, access) in &self.keys {
            let mark = match (access.reads, access.writes) {
                (true, true) => "~",
                (true, false) => "%R~",
                (false, _) => "%W~",
            };
            put_rule(keys, mark, pattern);
        }
        for pattern in &self.channels {
            put_rule(channels, "&", pattern);
        }
        texts
    }

    pub(super) fn to_text(&self) -> Vec<u8> {
        let [commands, mut text, channels] = self.describe();
        if !self.has_all_channels() {
            put_rule(&mut text, "resetchannels", b"");
        }
        for part in [channels, commands].iter().filter(|part| !part.is_empty()) {
            put_rule(&mut text, "", part);
        }
        text
    }
}

fn put_rule(text: &mut Vec<u8>, mark: &str, name: &[u8]) {
    if !text.is_empty() {
        text.push(b' ');
    }
    text.extend_from_slice(mark.as_bytes());
    text.extend_from_slice(name);
}

/// Validates a pattern that follows `count` others.
fn new_pattern(pattern: &[u8], count: usize) -> Result<Vec<u8>, Reason> {
    if has_separator(pattern) {
        Err(SYNTAX.into())
    } else if pattern.len() > PATTERN_BYTES_MAX {
        Err(format!("A pattern may have at most {PATTERN_BYTES_MAX} bytes").into())
    } else if count == PATTERNS_MAX {
        Err(format!("A user may have at most {PATTERNS_MAX} key patterns and as many channel patterns").into())
    } else {
        Ok(pattern.to_vec())
    }
}

/// Returns true if `name` is one of the words of `list`.
pub(crate) fn is_listed(list: &str, name: &str) -> bool {
    list.split(' ').any(|listed| listed == name)
}

fn has_separator(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}

fn is_same_or_subcommand(name: &str, command: &str) -> bool {
    name.strip_prefix(command).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

/// Requests are checked before their sizes are, so this does not search a name that is too long to be valid.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    name.len() <= CHANNEL_BYTES_MAX && glob::matches(pattern, name)
}
