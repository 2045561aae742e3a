//! Turns the users of Redis into run-time users, for `users import` and `migrate`.
//!
//! The user `default` is never stored, because the nodes' configuration defines it.

pub(crate) mod entry;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::json;

use trellis::base::limits::USERS_MAX;
use trellis::base::user::DEFAULT_USER;
use trellis::client::Value;
use trellis::protocol::backup::CatalogRequest;

use crate::connection::admin::{reason, send_encoded};
use crate::connection::cluster::Cluster;
use crate::connection::resp::{args, strings};
use crate::failure::Failure;
use crate::formats::acl::{Refused, User, Users, has_rule};
use crate::formats::redis_files::{acl_line, read_acl};
use crate::output::terminal::{line, report};

const NO_LOGIN: &str = "Redis restricts the user `default`, but this cluster gives every client all rights without a \
                        login: start the nodes with --password-file";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum UsersCommand {
    /// Load a Redis ACL file as run-time users, all or none
    ///
    /// Replaces run-time users of the same name and keeps the others. The user `default` is never changed, because the
    /// nodes' --password-file defines it.
    Import {
        /// Lines of `user NAME RULE...`, as Redis or Valkey saves them
        file: PathBuf,
        /// Import even if the file restricts `default` and the cluster needs no login
        #[arg(long)]
        ignore_default: bool,
    },
}

/// The cluster's users with their rules.
struct Existing(BTreeMap<String, Bytes>);

impl Existing {
    async fn read(cluster: &Cluster) -> Result<Self, Failure> {
        let lines = strings(cluster.endpoint.connect().await?.call(args!["ACL", "LIST"]).await?);
        let user = |line: &Bytes| {
            let mut parts = line.splitn(3, |byte| *byte == b' ').skip(1);
            Some((String::from_utf8_lossy(parts.next()?).into_owned(), line.slice_ref(parts.next()?)))
        };
        Ok(Self(lines.iter().filter_map(user).collect()))
    }

    fn is_open(&self) -> bool {
        self.0.get(DEFAULT_USER).is_some_and(|rules| has_rule(rules, "nopass"))
    }

    /// `ACL LIST` shows this flag for every run-time user, and for none from a file.
    fn is_configured(&self, name: &str) -> bool {
        self.0.get(name).is_some_and(|rules| name == DEFAULT_USER || !has_rule(rules, "sanitize-payload"))
    }

    /// Returns true if there is no user of this name. Warns if there is one with other rules.
    fn lacks(&self, name: &str, rules: &[u8]) -> bool {
        let Some(known) = self.0.get(name) else { return true };
        if known != rules {
            report(format_args!("warning: user {name} keeps its rules on the cluster, which differ from the source's"));
        }
        false
    }

    /// Refuses the users that the cluster cannot take.
    fn check(&self, users: &mut Users, place: &str) -> Result<(), Failure> {
        users.refuse(place, &|(name, _)| self.is_configured(name).then(|| "--users-file defines this user".into()));
        let added = users.accepted.iter().filter(|(name, _)| !self.0.contains_key(name)).count();
        if self.0.keys().filter(|name| !self.is_configured(name)).count() + added > USERS_MAX {
            return Err(Failure::Request(format!("a cluster may have at most {USERS_MAX} run-time users")));
        }
        Ok(())
    }
}

/// Stores all users in one change of the catalog.
async fn store(cluster: &Cluster, users: &[User], replace: bool) -> Result<(), Failure> {
    if users.is_empty() {
        return Ok(());
    }
    let request = CatalogRequest::write_users(users, replace);
    let request = request.ok_or_else(|| Failure::Request("the users' rules are too large in total".into()))?;
    match send_encoded(cluster, &request.encode()).await? {
        (200, _) => Ok(()),
        (status, body) => Err(Failure::Request(format!("cannot store users: {}", reason(status, &body)))),
    }
}

impl UsersCommand {
    pub(crate) async fn run(self, cluster: &Cluster) -> Result<(), Failure> {
        let Self::Import { file, ignore_default } = self;
        import(cluster, &file, ignore_default).await
    }
}

async fn import(cluster: &Cluster, file: &Path, ignore_default: bool) -> Result<(), Failure> {
    let lines = read_acl(file)?;
    if lines.is_empty() {
        return Err(Failure::Usage(format!("{}: the file has no users", file.display())));
    }

    let mut users = Users::parse(lines)?;
    let existing = Existing::read(cluster).await?;
    existing.check(&mut users, &file.to_string_lossy())?;
    for Refused { place, name, reason } in &users.refused {
        report(format_args!("{place}: user {name}: {reason}"));
    }
    if !users.refused.is_empty() {
        return Err(Failure::Request("no user was imported".into()));
    } else if !ignore_default && existing.is_open() && users.default.as_ref().is_some_and(|user| !user.is_open()) {
        return Err(Failure::Request(format!("no user was imported. {NO_LOGIN}, or give --ignore-default")));
    }

    store(cluster, &users.accepted, true).await?;
    warn(&users, &existing);

    let names: Vec<&str> = users.accepted.iter().map(|(name, _)| name.as_str()).collect();
    let replaced: Vec<&str> = names.iter().copied().filter(|name| existing.0.contains_key(*name)).collect();
    if cluster.json {
        line(&json!({ "imported": names, "replaced": replaced }).to_string())
    } else if replaced.is_empty() {
        line(&format!("users imported: {}", names.len()))
    } else {
        line(&format!("users imported: {}, replacing {}", names.len(), replaced.join(", ")))
    }
}

/// Copies the users in the source's reply to `ACL LIST`, or only checks them. Returns those that are left behind.
///
/// An existing user is never replaced, because other applications or this command may be using it.
pub(crate) async fn copy(cluster: &Cluster, list: Value, only_check: bool) -> Result<Vec<Refused>, Failure> {
    const PLACE: &str = "the source's ACL LIST";
    if let Value::Error(error) = &list {
        let error = String::from_utf8_lossy(error);
        report(format_args!("warning: users are not copied, because the source refuses ACL LIST: {error}"));
        return Ok(Vec::new());
    }

    let lines = strings(list).iter().map(|line| acl_line(PLACE.into(), line)).collect::<Result<_, _>>()?;
    let mut users = Users::parse(lines)?;
    let copied = async {
        let existing = Existing::read(cluster).await?;
        users.refused.retain(|user| existing.lacks(&user.name, b""));
        users.accepted.retain(|(name, rules)| existing.lacks(name, rules));
        existing.check(&mut users, PLACE)?;
        if !only_check {
            store(cluster, &users.accepted, false).await?;
            warn(&users, &existing);
        }
        Ok::<_, Failure>(())
    };

    match copied.await {
        Err(failure) => users.refuse(PLACE, &|_| Some(failure.to_string())),
        Ok(()) if only_check || users.accepted.is_empty() => {}
        Ok(()) => report(format_args!("copied {} users", users.accepted.len())),
    }
    Ok(users.refused)
}

/// Describes the ways in which the cluster is more open than the operator may expect.
fn warn(users: &Users, existing: &Existing) {
    match &users.default {
        Some(default) if default.is_open() => {}
        Some(_) if existing.is_open() => report(format_args!("warning: {NO_LOGIN}")),
        Some(default) if default.is_disabled() || !default.has_all_rights() => report(
            "warning: Redis disables or restricts the user `default`. Here it keeps the rights that the nodes' \
                 configuration gives it, so share its password only with admins",
        ),
        Some(_) => report("the user `default` keeps the password that the nodes' configuration gives it"),
        None => {}
    }

    for (name, rules) in &users.accepted {
        if has_rule(rules, "on") && has_rule(rules, "nopass") && !existing.is_open() {
            report(format_args!("warning: user {name} accepts any password"));
        }
    }
}
