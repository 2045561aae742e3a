//! Executes the `ACL` subcommands that read or change users. Run-time users are stored in the catalog.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use bytes::Bytes;

use crate::actors::connection::{ConnectionContext, ConnectionState, users};
use crate::actors::runtime::catalog::NoChange;
use crate::base::limits::USERS_MAX;
use crate::base::mutex::lock;
use crate::base::rules::Rules;
use crate::base::user::{DEFAULT_USER, User};
use crate::commands::{Context, ErrorText, access, acl, rules};
use crate::protocol::catalog::{Catalog, Change, Section};
use crate::protocol::resp::value::Value;

const OPEN_DEFAULT: &[u8] = b"on nopass ~* &* +@all";
const DEFAULT_IS_FIXED: &str = "ERR the 'default' user cannot be changed at run time, because it decides how every \
                                protocol and member authenticates; define it with --password-file or --users-file";
const NOT_PERSISTED: &str =
    "ERR this node has no --data-dir, so users are lost when all members stop; with one, every change is saved";

/// Executes a subcommand, given the arguments after its name.
pub(super) async fn execute(
    context: &ConnectionContext,
    entry: &ConnectionState,
    subcommand: &str,
    args: &[Bytes],
) -> Result<Value, ErrorText> {
    match subcommand {
        "setuser" | "deluser" => {
            // A client that changes its own user gets the reply before it is disconnected.
            entry.is_changing_users.set(true);
            let reply = match subcommand {
                "setuser" => set_user(context, &args[0], &args[1..]).await,
                _ => delete_users(context, args).await,
            };
            entry.is_changing_users.set(entry.is_stock_client() && users::has_lost_access(entry));
            reply
        }
        "getuser" => Ok(find(context, &args[0]).map_or(Value::Null, |user| access::describe_user(&user))),
        "dryrun" => {
            let unknown = || format!("ERR User '{}' not found", acl::shown(&args[0]));
            let parse_context =
                Context { now: context.now(), value_bytes_max: context.handles.settings.value_bytes_max };
            rules::dry_run(&*find(context, &args[0]).ok_or_else(unknown)?, &args[1..], &parse_context)
        }
        "genpass" => {
            let digits = acl::password_digits(args)?;
            let random: Vec<u8> = (0..digits.div_ceil(2)).map(|_| rand::random()).collect();
            Ok(Value::Bulk(Bytes::from(hex::encode(random)).slice(..digits)))
        }
        "log" => {
            let mut log = lock(&context.handles.services().denials);
            Ok(match acl::log_count(args)? {
                Some(count) => log.newest(count, context.handles.clock.wall_ms()),
                None => {
                    log.clear();
                    Value::OK
                }
            })
        }
        "save" if context.handles.disk.is_some() => Ok(Value::OK),
        _ => Err(NOT_PERSISTED.into()),
    }
}

/// The users that this node's configuration defines. They hide run-time users of the same name.
fn configured_users(context: &ConnectionContext) -> Vec<Arc<User>> {
    match context.handles.identity.client_authenticator() {
        Some(authenticator) => authenticator.users(),
        None => vec![Arc::new(User::with_rules(DEFAULT_USER, Rules::from_text(OPEN_DEFAULT).expect("valid rules")))],
    }
}

fn find_configured(context: &ConnectionContext, name: &[u8]) -> Option<Arc<User>> {
    configured_users(context).into_iter().find(|user| user.name().as_bytes() == name)
}

fn find(context: &ConnectionContext, name: &[u8]) -> Option<Arc<User>> {
    find_configured(context, name).or_else(|| context.handles.services().users.get(name))
}

/// Builds the reply to `ACL LIST`, or to `ACL USERS` if `names` is set.
pub(super) fn list(context: &ConnectionContext, names: bool) -> Value {
    let mut users = configured_users(context);
    for user in context.handles.services().users.all() {
        if let Err(at) = users.binary_search_by(|known| known.name().cmp(user.name())) {
            users.insert(at, user);
        }
    }
    let line = |user: &User| match user.rules() {
        _ if names => user.name().into(),
        Some(rules) => [format!("user {} ", user.name()).into_bytes(), rules.to_text()].concat(),
        None => access::rules(user).into_bytes(),
    };
    Value::Array(users.iter().map(|user| Value::Bulk(line(user).into())).collect())
}

fn defined_in_a_file(name: &str) -> ErrorText {
    format!("ERR user '{name}' is defined by --users-file or --password-file: change the file and send SIGHUP").into()
}

async fn set_user(context: &ConnectionContext, name: &[u8], changes: &[Bytes]) -> Result<Value, ErrorText> {
    let name = acl::user_name(name)?;
    let configured = find_configured(context, name.as_bytes());
    if configured.is_some() || name == DEFAULT_USER {
        let current = match configured {
            Some(user) => Rules::clone(&*user.rules().ok_or_else(|| defined_in_a_file(name))?),
            None => Rules::default(),
        };
        // Provisioning tools repeat the rules that are already in effect.
        let is_unchanged = current.clone().with(changes, rules::check_name)? == current;
        return if is_unchanged { Ok(Value::OK) } else { Err(DEFAULT_IS_FIXED.into()) };
    }
    let edit = |catalog: &Catalog| {
        let stored = catalog.get(Section::Users, name);
        if stored.is_none() && catalog.iter(Section::Users).count() >= USERS_MAX {
            return Err(format!("ERR a cluster may have at most {USERS_MAX} run-time users").into());
        }
        let current = stored.and_then(|text| Rules::from_text(text)).unwrap_or_default();
        let text = current.with(changes, rules::check_name)?.to_text();
        Ok(vec![Change { section: Section::Users, name: name.to_owned(), value: Some(text.into()) }])
    };
    context.handles.change_catalog(NoChange::Fails, &edit).await?;
    Ok(Value::OK)
}

async fn delete_users(context: &ConnectionContext, names: &[Bytes]) -> Result<Value, ErrorText> {
    if names.len() > USERS_MAX {
        return Err(format!("ERR at most {USERS_MAX} users can be deleted at once").into());
    }
    let is_named = |name: &str| names.iter().any(|given| given == name);
    if is_named(DEFAULT_USER) {
        return Err("ERR The 'default' user cannot be removed".into());
    } else if let Some(user) = configured_users(context).iter().find(|user| is_named(user.name())) {
        return Err(defined_in_a_file(user.name()));
    }
    let count = AtomicI64::new(0);
    let edit = |catalog: &Catalog| {
        let found = catalog.iter(Section::Users).filter(|(name, _)| is_named(name));
        let changes: Vec<Change> =
            found.map(|(name, _)| Change { section: Section::Users, name: name.to_owned(), value: None }).collect();
        count.store(changes.len() as i64, Ordering::Relaxed);
        Ok(changes)
    };
    context.handles.change_catalog(NoChange::Fails, &edit).await?;
    Ok(Value::Int(count.into_inner()))
}
