//! Turns the users of Redis into run-time users, for `users import`, `migrate` and `import-config`.
//!
//! The user `default` is never stored, because the nodes' configuration defines it.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde_json::json;

use trellis::base::limits::USERS_MAX;
use trellis::base::user::DEFAULT_USER;
use trellis::client::Value;
use trellis::commands::canonical_rules;
use trellis::options::text;
use trellis::protocol::backup::CatalogRequest;

use crate::Failure;
use crate::commands::backup;
use crate::connection::cluster::Cluster;
use crate::connection::resp::{args, strings};
use crate::formats::redis_files::{Directive, acl_line, read_acl};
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

/// A user's name and canonical rules.
pub(crate) type User = (String, Bytes);

/// A user that cannot be carried over.
pub(crate) struct Refused {
    pub(crate) place: String,
    pub(crate) name: String,
    pub(crate) reason: String,
}

/// The line for the user `default`.
pub(crate) struct DefaultUser {
    pub(crate) directive: Directive,
    /// Empty if the rules are refused, which counts as a user without rights.
    rules: Bytes,
}

impl DefaultUser {
    fn has(&self, rule: &str) -> bool {
        has_rule(&self.rules, rule)
    }

    pub(crate) fn is_disabled(&self) -> bool {
        self.has("off") || !self.rules.is_empty() && !self.has("nopass") && self.password_hashes().is_empty()
    }

    pub(crate) fn has_all_rights(&self) -> bool {
        self.rules.ends_with(b" ~* &* +@all")
    }

    /// Returns true if clients have all rights without a login.
    pub(crate) fn is_open(&self) -> bool {
        self.has("on") && self.has("nopass") && self.has_all_rights()
    }

    pub(crate) fn needs_no_password(&self) -> bool {
        self.has("nopass")
    }

    /// SHA-256 in hexadecimal.
    pub(crate) fn password_hashes(&self) -> Vec<&[u8]> {
        self.rules.split(|byte| *byte == b' ').filter_map(|rule| rule.strip_prefix(b"#")).collect()
    }
}

fn has_rule(rules: &[u8], rule: &str) -> bool {
    rules.split(|byte| *byte == b' ').any(|word| word == rule.as_bytes())
}

/// Validated `user` directives.
#[derive(Default)]
pub(crate) struct Users {
    pub(crate) accepted: Vec<User>,
    pub(crate) refused: Vec<Refused>,
    pub(crate) default: Option<DefaultUser>,
}

impl Users {
    pub(crate) fn parse(directives: Vec<Directive>) -> Result<Self, Failure> {
        let mut users = Self::default();
        let mut names = BTreeSet::new();
        for directive in directives {
            let (name, words) = directive.args.split_first().ok_or_else(|| directive.invalid("expected a name"))?;
            let rules = canonical_rules(name, words);
            let name = String::from_utf8_lossy(name).into_owned();
            if !names.insert(name.clone()) {
                return Err(directive.invalid(&format!("`{name}` is defined twice")));
            }

            match rules {
                _ if name == DEFAULT_USER => {
                    users.default = Some(DefaultUser { directive, rules: rules.unwrap_or_default().into() });
                }
                Ok(rules) => users.accepted.push((name, rules.into())),
                Err(error) => {
                    let reason = explain(&error, &directive);
                    users.refused.push(Refused { place: directive.place, name, reason });
                }
            }
        }
        Ok(users)
    }

    /// Moves the users for which `objection` gives a reason to the refused ones.
    fn refuse(&mut self, place: &str, objection: &dyn Fn(&User) -> Option<String>) {
        self.accepted.retain(|user| {
            let Some(reason) = objection(user) else { return true };
            self.refused.push(Refused { place: place.into(), name: user.0.clone(), reason });
            false
        });
    }

    /// Describes the ways in which the cluster is more open than the operator may expect.
    fn warn(&self, existing: &Existing) {
        match &self.default {
            Some(default) if default.is_open() => {}
            Some(_) if existing.is_open() => report(format_args!("warning: {NO_LOGIN}")),
            Some(default) if default.is_disabled() || !default.has_all_rights() => report(
                "warning: Redis disables or restricts the user `default`. Here it keeps the rights that the nodes' \
                 configuration gives it, so share its password only with admins",
            ),
            Some(_) => report("the user `default` keeps the password that the nodes' configuration gives it"),
            None => {}
        }

        for (name, rules) in &self.accepted {
            if has_rule(rules, "on") && has_rule(rules, "nopass") && !existing.is_open() {
                report(format_args!("warning: user {name} accepts any password"));
            }
        }
    }
}

/// Rewords an error of `ACL SETUSER`.
fn explain(error: &[u8], directive: &Directive) -> String {
    let error = String::from_utf8_lossy(error);
    let reason = error.trim_start_matches("ERR ").replacen("Error in ACL SETUSER modifier", "rule", 1);
    // The rest of a password that has a space is taken for a rule.
    let is_quoted = |word: &Bytes| word.starts_with(b"\">") || word.starts_with(b">\"") || word.starts_with(b">'");
    match text::hint(&directive.args.concat()) {
        _ if directive.args.iter().any(is_quoted) => "invalid rule; an ACL file has no quoting, so write a password \
                                                      with spaces as #SHA256"
            .into(),
        Some(hint) => format!("{reason}; {hint}"),
        None => reason,
    }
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
    match backup::send_encoded(cluster, &request.encode()).await? {
        (200, _) => Ok(()),
        (status, body) => Err(Failure::Request(format!("cannot store users: {}", backup::reason(status, &body)))),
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
    users.warn(&existing);

    let names: Vec<&str> = users.accepted.iter().map(|(name, _)| name.as_str()).collect();
    let replaced: Vec<&str> = names.iter().copied().filter(|name| existing.0.contains_key(*name)).collect();
    line(&match cluster.json {
        true => json!({ "imported": names, "replaced": replaced }).to_string(),
        false if replaced.is_empty() => format!("users imported: {}", names.len()),
        false => format!("users imported: {}, replacing {}", names.len(), replaced.join(", ")),
    })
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
            users.warn(&existing);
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

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Users, Failure> {
        Users::parse(text.lines().map(|line| acl_line("f".into(), line.as_bytes()).unwrap()).collect())
    }

    #[test]
    fn accepts_the_names_of_later_servers_but_no_misspelling() {
        let users = parse(
            "user a +@all -@array -arget -client|capa -commandlog|reset -json.get -@json\nuser b -flushal\n\
             user c -client|kil\nuser d -@dangeros\nuser e db=0\nuser f >\"my hunter2\"",
        );
        let Users { accepted, refused, .. } = users.unwrap();
        assert_eq!((accepted.len(), accepted[0].0.as_str(), refused.len()), (1, "a", 5));
        assert_eq!(refused[0].reason, "rule '-flushal': Unknown command or category name in ACL");
        assert!(!refused[4].reason.contains("hunter2"));
        assert!(parse("user a on\nuser a off").is_err_and(|error| error.to_string().contains("defined twice")));
    }

    #[test]
    fn default_is_open_only_with_all_rights_and_no_password() {
        for (rules, is_open) in [
            ("on nopass sanitize-payload ~* &* alldbs +@all", true),
            ("allcommands allchannels allkeys nopass ON", true),
            ("off nopass ~* &* +@all", false),
            ("on >a ~* &* +@all", false),
            ("on nopass ~* &* +@all -flushall", false),
            ("on nopass ~* +@all", false),
            ("on nopass ~* &* db=0 +@all", false),
            ("on nopass (~* &* +@all)", false),
        ] {
            assert_eq!(parse(&format!("user default {rules}")).unwrap().default.unwrap().is_open(), is_open, "{rules}");
        }
    }
}
