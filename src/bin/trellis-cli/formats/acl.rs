//! Validates the `user` lines of Redis, for `users import`, `migrate` and `import-config`.

use std::collections::BTreeSet;

use bytes::Bytes;

use trellis::base::user::DEFAULT_USER;
use trellis::commands::canonical_rules;
use trellis::options::text;

use super::redis_files::Directive;
use crate::failure::Failure;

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

pub(crate) fn has_rule(rules: &[u8], rule: &str) -> bool {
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
    pub(crate) fn refuse(&mut self, place: &str, objection: &dyn Fn(&User) -> Option<String>) {
        self.accepted.retain(|user| {
            let Some(reason) = objection(user) else { return true };
            self.refused.push(Refused { place: place.into(), name: user.0.clone(), reason });
            false
        });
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::formats::redis_files::acl_line;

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
