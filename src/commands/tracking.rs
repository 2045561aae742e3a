//! The syntax and replies of `CLIENT TRACKING`, which the connection executes.

use std::collections::BTreeSet;
use std::ops::Bound::{Included, Unbounded};

use bytes::Bytes;

use super::action::SessionCommand;
use super::properties::{Proof, Special};
use super::{Command, Context, ErrorText, Parsed, SYNTAX, answer, check_length, integer, is};
use crate::base::reply::ReplyKind;
use crate::protocol::resp::Args;
use crate::protocol::resp::value::Value;
use crate::protocol::watch::PREFIX_BYTES_MAX;

const PREFIXES_MAX: usize = 256;
const TOO_MANY_PREFIXES: &str = "ERR a client may track at most 256 prefixes";

/// The options of `CLIENT TRACKING ON`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Options {
    pub(crate) redirect: Option<i64>,
    pub(crate) broadcast: bool,
    pub(crate) opt_in: bool,
    pub(crate) opt_out: bool,
    pub(crate) no_loop: bool,
    pub(crate) prefixes: BTreeSet<Bytes>,
}

impl Options {
    /// Parses the arguments after the subcommand. Returns `None` for `OFF`.
    pub(crate) fn parse(args: &[Bytes]) -> Result<Option<Self>, ErrorText> {
        let mut options = Self::default();
        let mut args = args.iter();
        let mode = args.next().ok_or(SYNTAX)?;

        while let Some(arg) = args.next() {
            match &arg.to_ascii_lowercase()[..] {
                b"bcast" => options.broadcast = true,
                b"optin" => options.opt_in = true,
                b"optout" => options.opt_out = true,
                b"noloop" => options.no_loop = true,
                b"redirect" if options.redirect.is_some() => {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                b"redirect" => options.redirect = Some(integer(args.next().ok_or(SYNTAX)?)?),
                b"prefix" if options.prefixes.len() == PREFIXES_MAX => return Err(TOO_MANY_PREFIXES.into()),
                b"prefix" => {
                    let prefix = args.next().ok_or(SYNTAX)?;
                    check_length("prefix", prefix, PREFIX_BYTES_MAX)?;
                    options.prefixes.insert(Bytes::copy_from_slice(prefix));
                }
                _ => return Err(SYNTAX.into()),
            }
        }
        Ok(switch(mode)?.then_some(options))
    }

    /// Checks the options against each other and against those in effect, whose prefixes are kept.
    pub(crate) fn merge(mut self, current: Option<&Self>) -> Result<Self, ErrorText> {
        let switched = |mode| {
            format!(
                "ERR You can't switch {mode} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )
        };

        if !self.broadcast && !self.prefixes.is_empty() {
            return Err("ERR PREFIX option requires BCAST mode to be enabled".into());
        } else if current.is_some_and(|current| current.broadcast != self.broadcast) {
            return Err(switched("BCAST mode on/off").into());
        } else if self.broadcast && (self.opt_in || self.opt_out) {
            return Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into());
        } else if self.opt_in && self.opt_out {
            return Err("ERR You can't use both OPTIN and OPTOUT".into());
        } else if current.is_some_and(|current| self.opt_in && current.opt_out || self.opt_out && current.opt_in) {
            return Err(switched("OPTIN/OPTOUT mode").into());
        }

        if self.broadcast && self.prefixes.is_empty() {
            self.prefixes.insert(Bytes::new());
        }
        self.prefixes.extend(current.iter().flat_map(|current| current.prefixes.iter().cloned()));

        if let Some((a, b)) = self.prefixes.iter().zip(self.prefixes.iter().skip(1)).find(|(a, b)| b.starts_with(a)) {
            let a = a.escape_ascii();
            let b = b.escape_ascii();
            let rule = "Prefixes for a single client must not overlap.";
            return Err(format!("ERR Prefix '{a}' overlaps with another provided prefix '{b}'. {rule}").into());
        }
        if self.prefixes.len() > PREFIXES_MAX { Err(TOO_MANY_PREFIXES.into()) } else { Ok(self) }
    }

    pub(crate) fn has_prefix_of(&self, key: &[u8]) -> bool {
        let nearest = self.prefixes.range::<[u8], _>((Unbounded, Included(key))).next_back();
        nearest.is_some_and(|prefix| key.starts_with(prefix))
    }
}

/// Checks the argument of `CLIENT CACHING`.
pub(crate) fn check_caching(options: Option<&Options>, arg: &[u8]) -> Result<(), &'static str> {
    let options = options.ok_or(
        "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
    )?;
    match (is(arg, "yes"), is(arg, "no")) {
        (true, _) if !options.opt_in => {
            Err("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
        }
        (_, true) if !options.opt_out => {
            Err("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.")
        }
        (false, false) => Err(SYNTAX),
        _ => Ok(()),
    }
}

/// The reply to `CLIENT GETREDIR`.
pub(crate) fn redirect(options: Option<&Options>) -> Value {
    Value::Int(options.map_or(-1, |options| options.redirect.unwrap_or(0)))
}

/// The reply to `CLIENT TRACKINGINFO`.
pub(crate) fn info(options: Option<&Options>, after_caching: bool, is_broken: bool) -> Value {
    let Options { broadcast, opt_in, opt_out, no_loop, prefixes, .. } = options.cloned().unwrap_or_default();
    let flags = [
        (if options.is_some() { "on" } else { "off" }, true),
        ("bcast", broadcast),
        ("optin", opt_in),
        ("caching-yes", opt_in && after_caching),
        ("optout", opt_out),
        ("caching-no", opt_out && after_caching),
        ("noloop", no_loop),
        ("broken_redirect", is_broken),
    ];
    let flags = flags.into_iter().filter(|(_, is_set)| *is_set).map(|(name, _)| Value::bulk(name));
    Value::Map(vec![
        (Value::bulk("flags"), Value::Set(flags.collect())),
        (Value::bulk("redirect"), redirect(options)),
        (Value::bulk("prefixes"), Value::Array(prefixes.into_iter().map(Value::Bulk).collect())),
    ])
}

/// Returns true if the reply proves that the command changed each of its `keys` keys.
pub(crate) fn proves_change(command: &Command, keys: usize, reply: ReplyKind) -> bool {
    match (command.proof, reply) {
        (Proof::Ok, ReplyKind::Value)
        | (Proof::AnyInteger, ReplyKind::Int(_))
        | (Proof::Positive, ReplyKind::Int(1..)) => true,
        (Proof::KeyCount, ReplyKind::Int(count)) => count == keys as i64,
        _ => false,
    }
}

/// Defines a command that the connection parses and executes.
pub(super) const fn deferred(name: &'static str, arity: i32, special: Special) -> Command {
    Command::new(name, arity, defer).special(special)
}

/// Passes the arguments after the subcommand to the connection, which reads them with [`arguments`].
pub(super) fn defer(args: &mut Args, _: &Context) -> Result<Parsed, ErrorText> {
    answer(Value::Set(args.iter().skip(2).cloned().map(Value::Bulk).collect()))
}

pub(crate) fn arguments(action: &SessionCommand) -> Vec<Bytes> {
    let SessionCommand::Answer(Value::Set(args)) = action else { return Vec::new() };
    args.iter().filter_map(|arg| if let Value::Bulk(arg) = arg { Some(arg.clone()) } else { None }).collect()
}

pub(super) fn switch(arg: &[u8]) -> Result<bool, ErrorText> {
    match arg {
        arg if is(arg, "on") => Ok(true),
        arg if is(arg, "off") => Ok(false),
        _ => Err(SYNTAX.into()),
    }
}
