//! Checks parsed requests against a user's right and key prefixes, and gives the corresponding Redis errors. The rules
//! of run-time users are checked in `rules` and `equivalents`.

use std::borrow::Cow;

use bytes::Bytes;

use super::action::{PubSubCommand, TransactionCommand};
pub use super::equivalents::key;
use super::request::{ClusterOp, MultiKeyCommand, Request};
use super::{Command, ErrorText, Parsed, equivalents, generic, search};
use crate::base::channel::Kind;
use crate::base::op::Op;
use crate::base::rules::KeyAccess;
use crate::base::user::{Denied, Right, User};
use crate::protocol::key_query::KeyQuery;
use crate::protocol::memcached::{self, Action, binary};
use crate::protocol::resp::value::Value;

/// The error for an unauthenticated client.
pub const NOAUTH: &str = "NOAUTH Authentication required.";
/// The error for `HELLO` from an unauthenticated client.
pub const NOAUTH_HELLO: &str = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> \
                                option can be used to authenticate the client and select the RESP protocol version at the same time";
/// The error for a wrong user name or password.
pub const WRONGPASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";
/// The error for a throttled login. The password is not checked.
pub const TOO_MANY: &str = "BUSY too many wrong passwords came from this address, try again in some seconds";

fn op(user: &User, op: &Op) -> Result<(), Denied> {
    equivalents::operation(user, op)?;
    for other in generic::other_stored_keys(op) {
        key(user, &other, op.act.writes())?;
    }
    for prefix in generic::pattern_prefixes(op) {
        key(user, prefix, false)?;
    }
    Ok(())
}

/// Checks that `user` may make this request.
///
/// # Errors
/// [`Denied`].
pub fn request(user: &User, request: &Request) -> Result<(), Denied> {
    match request {
        Request::One(one) => op(user, one),
        Request::Many(_, ops) => ops.iter().try_for_each(|one| op(user, one)),
        Request::Several(multi_key) => {
            let writes = !matches!(**multi_key, MultiKeyCommand::Lcs { .. });
            multi_key.keys().into_iter().try_for_each(|requested| key(user, requested, writes))
        }
        Request::Cluster(requested) => {
            user.needs(if requested.writes() { Right::Write } else { Right::Read })?;
            match requested {
                // These return a count and reveal no keys.
                ClusterOp::DbSize | ClusterOp::Wait { .. } => Ok(()),
                ClusterOp::Keys { pattern } | ClusterOp::Scan { pattern: Some(pattern), .. }
                    if user.has_all_of(KeyQuery::decode(pattern).glob) =>
                {
                    Ok(())
                }
                _ => user.needs_all_keys(),
            }
        }
    }
}

/// Checks that `user` may run this Redis command.
///
/// # Errors
/// [`Denied`].
pub fn command(user: &User, command: &Command, parsed: &Parsed) -> Result<(), Denied> {
    if command.is_for_admins() {
        user.needs(Right::Admin)?;
    }
    match parsed {
        Parsed::Request(requested) => request(user, requested),
        Parsed::Transaction(TransactionCommand::Watch(keys)) => {
            keys.iter().try_for_each(|watched| key(user, watched, false))
        }
        Parsed::PubSub(requested) => channels(user, requested),
        Parsed::Transaction(_) | Parsed::Session(_) => Ok(()),
    }
}

/// Key prefixes also apply to channels, because channels carry keyspace events.
fn channels(user: &User, requested: &PubSubCommand) -> Result<(), Denied> {
    let all = |own: bool| if own { Ok(()) } else { Err(Denied::Channel) };
    match requested {
        PubSubCommand::Subscribe(Kind::Pattern, names) => all(names.iter().all(|name| user.has_all_of(name))),
        PubSubCommand::Subscribe(_, names) | PubSubCommand::Subscribers(_, names) => {
            all(names.iter().all(|name| user.has(name)))
        }
        PubSubCommand::Publish { channel, .. } => user.needs(Right::Write).and_then(|()| all(user.has(channel))),
        PubSubCommand::Channels(_, pattern) => all(user.has_all_of(pattern)),
        PubSubCommand::Unsubscribe(..) | PubSubCommand::CountPatterns => Ok(()),
    }
}

/// Checks that `user` may run this memcached command.
///
/// # Errors
/// [`Denied`].
pub fn item(user: &User, command: &memcached::Command) -> Result<(), Denied> {
    match &command.asked {
        Action::Keys(ops, _) => ops.iter().try_for_each(|one| op(user, one)),
        Action::Flush { .. } => equivalents::flush(user),
        Action::Stats(_) => equivalents::status(user),
        Action::Say(..) | Action::Quit | Action::HangUp => Ok(()),
    }
}

/// Checks that `user` may perform this action of the memcached binary protocol.
pub(crate) fn binary_item(user: &User, action: &binary::Action) -> Result<(), Denied> {
    use binary::Action;
    match action {
        Action::Key(one) => op(user, one),
        Action::Flush { .. } => equivalents::flush(user),
        Action::Stats(_) => equivalents::status(user),
        Action::Reply(_)
        | Action::ListMechanisms
        | Action::LogIn(_)
        | Action::Refuse(_)
        | Action::Quit
        | Action::HangUp(_) => Ok(()),
    }
}

/// Returns the Redis error text for a denial.
pub fn text(denied: Denied, command: &str) -> Cow<'static, str> {
    match denied {
        Denied::Command => format!("NOPERM this user has no permissions to run the '{command}' command").into(),
        Denied::Key => "NOPERM this user has no permissions to access one of the keys used as arguments".into(),
        Denied::Channel => "NOPERM this user has no permissions to access one of the channels used as arguments".into(),
    }
}

/// Checks that a user may run a command on an index, with this access to every key that the index may cover.
pub(crate) fn index(
    user: &User,
    command: &Command,
    (index, prefixes): (&str, &[Bytes]),
    access: KeyAccess,
) -> Result<(), ErrorText> {
    let is_allowed = match user.rules() {
        Some(rules) => rules.selectors().iter().any(|selector| {
            selector.allows_command(command.name, command.categories, index.as_bytes())
                && prefixes.iter().all(|prefix| selector.allows_prefix(prefix, access))
        }),
        None if command.writes() && user.needs(Right::Write).is_err() => {
            return Err(text(Denied::Command, command.name).into_owned().into());
        }
        None => prefixes.iter().all(|prefix| user.has(prefix)),
    };
    if is_allowed {
        Ok(())
    } else {
        Err("NOPERM User does not have the required permissions to query the index".into())
    }
}

/// Returns true if a user may run `FT.INFO` on an index.
pub(crate) fn may_describe_index(user: &User, index: (&str, &[Bytes])) -> bool {
    self::index(user, &search::INFO, index, KeyAccess::READ).is_ok()
}

/// Formats a user's permissions for `ACL LIST`, omitting passwords.
pub fn rules(user: &User) -> String {
    let [commands, keys, channels] = describe(user);
    format!("user {} on {keys} {channels} {commands}", user.name())
}

/// The rules for commands, keys and channels that come closest to a user's right and prefixes.
fn describe(user: &User) -> [String; 3] {
    let names = |mark: char| match user.prefixes() {
        [] => format!("{mark}*"),
        own => own.iter().map(|prefix| format!("{mark}{}*", prefix.escape_ascii())).collect::<Vec<_>>().join(" "),
    };
    let commands = match user.right() {
        Right::Read => "+@all -@admin -@write",
        Right::Write => "+@all -@admin",
        Right::Admin => "+@all",
    };
    [commands.to_owned(), names('~'), names('&')]
}

/// The reply to `ACL GETUSER`. The password hashes of a user from the file are not shown.
pub(crate) fn describe_user(user: &User) -> Value {
    let (flags, hashes, selectors) = match user.rules() {
        Some(rules) => {
            (rules.flags(), rules.password_hashes(), rules.selectors().iter().map(|one| one.describe()).collect())
        }
        None => (vec!["on"], Vec::new(), vec![describe(user).map(String::into_bytes)]),
    };
    let mut selectors = selectors.into_iter().map(|texts| {
        let fields = ["commands", "keys", "channels"].into_iter().zip(texts);
        fields.map(|(name, text)| (Value::bulk(name), Value::Bulk(text.into()))).collect::<Vec<_>>()
    });
    let mut fields = vec![
        (Value::bulk("flags"), Value::Set(flags.into_iter().map(Value::bulk).collect())),
        (Value::bulk("passwords"), Value::Array(hashes.into_iter().map(|hash| Value::Bulk(hash.into())).collect())),
    ];
    fields.extend(selectors.next().unwrap_or_default());
    fields.push((Value::bulk("selectors"), Value::Array(selectors.map(Value::Map).collect())));
    Value::Map(fields)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{COMMANDS, Context, parse};
    use crate::protocol::resp::Args;

    fn user(right: Right, keys: &[&str]) -> User {
        User::new("u", right, keys.iter().map(|key| key.as_bytes().to_vec()).collect()).unwrap()
    }

    fn check(user: &User, line: &str) -> Result<(), Denied> {
        let mut args: Args = line.split(' ').map(|arg| Bytes::copy_from_slice(arg.as_bytes())).collect();
        let context = Context { now: 0, value_bytes_max: 1024 };
        let (found, parsed) = parse(&mut args, &context).unwrap_or_else(|error| panic!("{line}: {:?}", error.text));
        command(user, found, &parsed)
    }

    #[test]
    fn no_command_reaches_beyond_the_prefix() {
        let shop = user(Right::Write, &["shop:", "cart:"]);
        for own in [
            "GET shop:1",
            "MGET shop:1 cart:2",
            "SET shop:1 v",
            "MSET shop:1 v cart:2 w",
            "COPY shop:1 cart:1",
            "BITOP AND shop:1 shop:2 cart:1",
            "LCS shop:1 shop:2",
            "KEYS shop:*",
            "SCAN 0 MATCH cart:?*",
            "WATCH shop:1",
            "PUBLISH shop:news x",
            "SUBSCRIBE shop:news",
            "PSUBSCRIBE shop:*",
            "DBSIZE",
            "INFO",
            "CLIENT SETNAME x",
            "CLUSTER SLOTS",
        ] {
            assert_eq!(check(&shop, own), Ok(()), "{own}");
        }
        for foreign in [
            "GET shop",
            "GET Shop:1",
            "GET xshop:1",
            "MGET shop:1 other",
            "SET other v",
            "MSET shop:1 v other w",
            "MSETNX shop:1 v other w",
            "COPY other shop:1",
            "COPY shop:1 other",
            "RENAME shop:1 other",
            "RENAMENX other shop:1",
            "BITOP AND shop:1 shop:2 other",
            "BITOP NOT other shop:1",
            "LCS shop:1 other",
            "KEYS *",
            "KEYS [s]hop:*",
            "KEYS sho*",
            "SCAN 0",
            "SCAN 0 MATCH *shop:*",
            "RANDOMKEY",
            "FLUSHALL",
            "FLUSHDB",
            "CLUSTER GETKEYSINSLOT 1 10",
            "WATCH shop:1 other",
            "OBJECT ENCODING other",
            "MEMORY USAGE other",
            "DUMP other",
            "TOUCH shop:1 other",
            "DEL shop:1 other",
        ] {
            assert_eq!(check(&shop, foreign), Err(Denied::Key), "{foreign}");
        }
        for foreign in [
            "PUBLISH other x",
            "SUBSCRIBE shop:news other",
            "SUBSCRIBE __keyspace@0__:shop:1",
            "SSUBSCRIBE other",
            "PSUBSCRIBE *",
            "PSUBSCRIBE shop:* sho*",
            "PUBSUB CHANNELS",
            "PUBSUB NUMSUB other",
        ] {
            assert_eq!(check(&shop, foreign), Err(Denied::Channel), "{foreign}");
        }
    }

    #[test]
    fn readers_cannot_write_and_writers_cannot_administer() {
        let reads = user(Right::Read, &[]);
        let writes = user(Right::Write, &[]);
        let admin = user(Right::Admin, &[]);
        for line in ["SET a v", "DEL a", "GETDEL a", "INCR a", "EXPIRE a 1", "FLUSHALL", "PUBLISH a b", "COPY a b"] {
            assert_eq!((check(&reads, line), check(&writes, line)), (Err(Denied::Command), Ok(())), "{line}");
        }
        for line in [
            "CONFIG GET *",
            "CONFIG SET timeout 1",
            "CLIENT LIST",
            "CLIENT KILL ID 1",
            "CLIENT PAUSE 1",
            "SLOWLOG GET",
            "ACL LIST",
            "ROLE",
        ] {
            assert_eq!((check(&writes, line), check(&admin, line)), (Err(Denied::Command), Ok(())), "{line}");
        }
    }

    #[test]
    fn rules_use_the_redis_format() {
        assert_eq!(rules(&user(Right::Admin, &[])), "user u on ~* &* +@all");
        let shop = rules(&user(Right::Read, &["shop:", "a b"]));
        assert_eq!(shop, "user u on ~shop:* ~a b* &shop:* &a b* +@all -@admin -@write");
    }

    #[test]
    fn commands_with_the_admin_flag_need_admin_rights() {
        for command in COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands)) {
            assert!(command.is_for_admins() || !command.has_flag("admin"), "{}", command.name);
        }
    }
}
