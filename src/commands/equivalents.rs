//! Maps the requests of memcached, HTTP, gRPC and native clients to the Redis commands that a run-time user's rules
//! must allow. A request without an equivalent is denied. For a user from the file, the right and the prefixes decide.

use super::table::{lookup, lookup_full};
use super::{dispatch, generic};
use crate::base::database;
use crate::base::item::{ItemOpKind, ItemOptions};
use crate::base::op::{Expiry, Op, OpKind};
use crate::base::rules::{KeyAccess, Rules, Selector};
use crate::base::user::{Denied, Right, User};
use crate::protocol::blob_request::Action;

/// Checks that `user` may use `key`.
///
/// # Errors
/// [`Denied`].
pub fn key(user: &User, key: &[u8], writes: bool) -> Result<(), Denied> {
    user.needs(if writes { Right::Write } else { Right::Read })?;
    check_prefixes(user, database::split(key).1)
}

fn check_prefixes(user: &User, key: &[u8]) -> Result<(), Denied> {
    if user.has(key) { Ok(()) } else { Err(Denied::Key) }
}

/// Checks that one selector allows all of `commands` and satisfies `has_keys`.
fn check(rules: &Rules, commands: &[&str], has_keys: &dyn Fn(&Selector) -> bool) -> Result<(), Denied> {
    let mut denied = Denied::Command;
    for selector in rules.selectors() {
        let allows = |name: &&str| {
            lookup_full(name.as_bytes()).is_some_and(|command| selector.allows_command(name, command.categories, b""))
        };
        if commands.iter().all(allows) {
            if has_keys(selector) {
                return Ok(());
            }
            denied = Denied::Key;
        }
    }
    Err(denied)
}

/// A write also needs read access, because its reply may depend on the old value.
fn check_key(rules: &Rules, commands: &[&str], stored_key: &[u8]) -> Result<(), Denied> {
    let writes = commands.iter().any(|name| lookup(name.as_bytes()).is_some_and(|command| command.writes()));
    let key = database::split(stored_key).1;
    let access = KeyAccess { reads: true, writes };
    check(rules, commands, &|selector| selector.allows_key(key, access))
}

fn commands_of(op: &Op) -> Option<&'static [&'static str]> {
    Some(match op.act {
        OpKind::Get | OpKind::Digest => &["get"],
        OpKind::Exists => &["exists"],
        OpKind::Ttl { .. } => &["ttl"],
        OpKind::Set { .. } | OpKind::SetIf { .. } => &["set"],
        OpKind::Delete | OpKind::DeleteIf { .. } => &["del"],
        OpKind::Incr { .. } => &["incrby"],
        OpKind::Expire { .. } => &["expire"],
        OpKind::Persist => &["persist"],
        OpKind::Type => &["type"],
        OpKind::Touch => &["touch"],
        OpKind::Strlen => &["strlen"],
        OpKind::GetRange { .. } => &["getrange"],
        OpKind::GetDel => &["getdel"],
        OpKind::GetEx { .. } => &["getex"],
        OpKind::Append => &["append"],
        OpKind::SetRange { .. } => &["setrange"],
        OpKind::IncrFloat => &["incrbyfloat"],
        OpKind::GetBit { .. } => &["getbit"],
        OpKind::SetBit { .. } => &["setbit"],
        OpKind::BitCount { .. } => &["bitcount"],
        OpKind::BitPos { .. } => &["bitpos"],
        OpKind::BitField => &["bitfield"],
        OpKind::BitFieldGet => &["bitfield_ro"],
        OpKind::Describe { .. } => &["dump"],
        OpKind::Item(kind) => {
            let (_, options) = ItemOptions::split(&op.value)?;
            match kind {
                ItemOpKind::Peek if options.unseen => &["dump"],
                ItemOpKind::Read | ItemOpKind::Peek => &["get"],
                ItemOpKind::Fetch if options.vivify.is_some() || options.recache.is_some() => &["get", "set"],
                ItemOpKind::Fetch if options.expiry == Expiry::Keep => &["get"],
                ItemOpKind::Touch if options.bare => &["expire"],
                ItemOpKind::Fetch | ItemOpKind::Touch => &["get", "expire"],
                ItemOpKind::Put | ItemOpKind::Store => &["set"],
                ItemOpKind::Remove => &["del"],
                ItemOpKind::Count => &["incrby"],
            }
        }
        OpKind::Command { .. } => {
            Some(dispatch::internal(generic::name(op)?)?.equivalent).filter(|all| !all.is_empty())?
        }
        _ => return None,
    })
}

/// Checks an operation on one key.
pub(crate) fn operation(user: &User, op: &Op) -> Result<(), Denied> {
    let Some(rules) = user.rules() else { return key(user, &op.key, op.act.writes()) };
    if rules.is_admin() {
        return Ok(());
    }
    check_key(&rules, commands_of(op).ok_or(Denied::Command)?, &op.key)
}

/// Checks an HTTP method on a key or on a collection of jobs.
pub(crate) fn resource(user: &User, name: &[u8], method: &str) -> Result<(), Denied> {
    let command = match method {
        "GET" | "HEAD" => "get",
        "DELETE" => "del",
        _ => "set",
    };
    let Some(rules) = user.rules() else { return key(user, name, command != "get") };
    check_key(&rules, &[command], name)
}

/// Checks a request that shows a value of any type.
pub(crate) fn inspection(user: &User, key: &[u8]) -> Result<(), Denied> {
    let Some(rules) = user.rules() else { return check_prefixes(user, key) };
    check_key(&rules, &["dump"], key)
}

/// Checks a request that lists or watches the keys under a prefix.
pub(crate) fn listing(user: &User, prefix: &[u8]) -> Result<(), Denied> {
    let Some(rules) = user.rules() else { return check_prefixes(user, prefix) };
    check(&rules, &["scan", "get"], &|selector| selector.allows_prefix(prefix, KeyAccess::READ))
}

/// Checks a listing that also shows the type, size and expiry of each key.
pub(crate) fn detailed_listing(user: &User, prefix: &[u8]) -> Result<(), Denied> {
    let Some(rules) = user.rules() else { return listing(user, prefix) };
    check(&rules, &["scan", "get", "dump"], &|selector| selector.allows_prefix(prefix, KeyAccess::READ))
}

/// Checks a request for the status or statistics of a node or the cluster.
pub(crate) fn status(user: &User) -> Result<(), Denied> {
    user.rules().map_or(Ok(()), |rules| check(&rules, &["info"], &|_| true))
}

/// Checks a request that shows the same as an admin command without keys, such as `client|list`.
pub(crate) fn admin_command(user: &User, name: &str) -> Result<(), Denied> {
    let Some(rules) = user.rules() else { return user.needs(Right::Admin) };
    check(&rules, &[name], &|_| true)
}

/// Checks memcached's `flush_all`.
pub(super) fn flush(user: &User) -> Result<(), Denied> {
    let Some(rules) = user.rules() else { return user.needs(Right::Write).and(user.needs_all_keys()) };
    check(&rules, &["flushdb"], &|selector| selector.has_all_keys(KeyAccess::READ_WRITE))
}

/// Checks a blob request. Finished blobs have no owner, so listing or deleting them needs all keys.
pub(crate) fn blob(user: &User, action: Action) -> Result<(), Denied> {
    let (command, right, needs_all_keys) = match action {
        Action::Read => ("get", Right::Read, false),
        Action::Upload => ("set", Right::Write, false),
        Action::List => ("scan", Right::Read, true),
        Action::Delete => ("del", Right::Write, true),
    };
    let Some(rules) = user.rules() else {
        return user.needs(right).and(if needs_all_keys { user.needs_all_keys() } else { Ok(()) });
    };
    let has_keys = if needs_all_keys { Selector::has_all_keys } else { Selector::has_some_keys };
    check(&rules, &[command], &|selector| has_keys(selector, KeyAccess { reads: true, writes: right == Right::Write }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn user(rules: &str) -> User {
        User::with_rules("u", Rules::from_text(rules.as_bytes()).unwrap())
    }

    #[test]
    fn an_operation_needs_its_command_and_its_key() {
        let user = user("+get +set +getdel ~a %R~r %W~w");
        let check = |key: &'static str, act| operation(&user, &Op::new(key.into(), act));
        let read = OpKind::Item(ItemOpKind::Read);
        let put = OpKind::Item(ItemOpKind::Put);
        assert_eq!([check("a", read), check("a", put), check("r", OpKind::Item(ItemOpKind::Fetch))], [Ok(()); 3]);
        assert_eq!([check("b", read), check("r", put), check("w", put)], [Err(Denied::Key); 3]);
        assert_eq!([check("a", OpKind::Delete), check("a", OpKind::Append)], [Err(Denied::Command); 2]);
        assert_eq!(check("a", OpKind::GetDel), Ok(()));
    }

    #[test]
    fn a_listing_needs_every_key_under_its_prefix() {
        let user = user("+@read ~a:* ~b");
        assert_eq!([listing(&user, b"a:"), listing(&user, b"a:1")], [Ok(()); 2]);
        assert_eq!([listing(&user, b"a"), listing(&user, b"b")], [Err(Denied::Key); 2]);
    }

    #[test]
    fn administration_needs_every_command_on_every_key() {
        assert_eq!(user("+@all ~*").needs(Right::Admin), Ok(()));
        for rules in ["+@all ~a*", "+@all %R~*", "+@all -@admin ~*", "+@all -acl ~*", "+@admin ~*", "+@all (~*)"] {
            assert_eq!(user(rules).needs(Right::Admin), Err(Denied::Command), "{rules}");
        }
    }
}
