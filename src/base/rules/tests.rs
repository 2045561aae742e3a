//! Tests of parsing, printing and evaluating rules. The expected texts are those of Redis 7.4.

use proptest::prelude::*;

use super::*;

const HASH_OF_A: &str = "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";

fn apply<T: AsRef<[u8]>>(words: impl IntoIterator<Item = T>) -> Result<Rules, String> {
    let words: Vec<Bytes> = words.into_iter().map(|word| Bytes::copy_from_slice(word.as_ref())).collect();
    Rules::default().with(&words, |_, _| Ok(())).map_err(|error| String::from_utf8_lossy(&error.0).into_owned())
}

fn rules(text: &str) -> Rules {
    apply(text.split(' ')).unwrap()
}

#[test]
fn the_canonical_text_is_that_of_redis() {
    for (given, flags, permissions) in [
        ("", "off sanitize-payload", "resetchannels -@all"),
        ("ON >a nopass allkeys allchannels allcommands", "on nopass sanitize-payload", "~* &* +@all"),
        ("nopass >a >a >b <b", &format!("off sanitize-payload #{HASH_OF_A}"), "resetchannels -@all"),
        ("~a %R~b %W~b %w~c &x &x", "off sanitize-payload", "~a ~b %W~c resetchannels &x -@all"),
        ("+GET +@read -get +config|get +config", "off sanitize-payload", "resetchannels -@all +@read -get +config"),
        ("(+get ~a) (&*)", "off sanitize-payload", "resetchannels -@all (~a resetchannels -@all +get) (&* -@all)"),
        ("skip-sanitize-payload alldbs (alldbs)", "off sanitize-payload", "resetchannels -@all (resetchannels -@all)"),
        ("+@all -@array", "off sanitize-payload", "resetchannels +@all -@array"),
        ("on >a ~a &a +get (+set) reset", "off sanitize-payload", "resetchannels -@all"),
    ] {
        assert_eq!(String::from_utf8(rules(given).to_text()).unwrap(), format!("{flags} {permissions}"));
    }
}

#[test]
fn the_last_matching_command_rule_decides() {
    let allows = |text, name, arg: &str| rules(text).selectors()[0].allows_command(name, "@read @slow", arg.as_bytes());
    assert!(allows("-get +@read", "get", "") && !allows("+@read -get", "get", ""));
    assert!(!allows("+get", "getex", "") && allows("+@all -@write", "get", ""));
    assert!(allows("+config -config|set", "config|get", "") && !allows("+config -config|set", "config|set", ""));
    assert!(
        allows("+echo|a", "echo", "A") && !allows("+echo|a", "echo", "b") && !allows("+echo|a -@read", "echo", "a")
    );
}

#[test]
fn one_pattern_must_grant_all_the_access_to_a_key() {
    let rules = rules("%R~a* %W~ab*");
    let allows = |access| rules.selectors()[0].allows_key(b"abc", access);
    assert!(allows(KeyAccess::READ) && allows(KeyAccess::METADATA) && !allows(KeyAccess::READ_WRITE));
}

#[test]
fn a_login_needs_an_enabled_user_and_a_current_password() {
    assert!(rules("on >a >b").accepts(b"a") && rules(&format!("on #{HASH_OF_A}")).accepts(b"a"));
    assert!(rules("on nopass").accepts(b"a"));
    for refusing in [">a", "nopass", "on", "on >b", "on >a <a", "on nopass resetpass", "on nopass >b"] {
        assert!(!rules(refusing).accepts(b"a"), "{refusing}");
    }
}

#[test]
fn a_restriction_to_databases_is_refused() {
    for rule in ["db=0", "DB=1,2", "resetdbs", "(+get db=0)"] {
        assert!(apply([rule]).unwrap_err().contains("cannot be restricted to some databases"), "{rule}");
    }
}

#[test]
fn errors_omit_passwords() {
    let long = format!(">secret{}", "x".repeat(PASSWORD_BYTES_MAX));
    for rule in ["<secret", "#secret", "!secret", "(>secret)", "(>secret", "on >secret", "(+get >secret)", &long] {
        let error = apply([rule]).unwrap_err();
        assert!(error.contains("(redacted)") && !error.contains("secret"), "{error}");
    }
}

#[test]
fn errors_name_the_limit() {
    for (count, rule, limit) in [
        (33, ">N", "32 passwords"),
        (33, "(~N)", "32 selectors"),
        (257, "~N", "256 key patterns"),
        (257, "&N", "256 key patterns"),
        (1025, "+select|N", "1024 command rules"),
        (30_000, "on", "65536 bytes"),
    ] {
        let error = apply((0..count).map(|n| rule.replace('N', &n.to_string()))).unwrap_err();
        assert!(error.contains(limit), "{error}");
    }
}

proptest! {
    #[test]
    fn the_canonical_text_restores_the_rules(
        words in prop::collection::vec(
            r"on|nopass|resetkeys|\(?(>|~|%R~|%W~|&|\+get\||-)[a*()]{0,2}( [~&][a*)]{0,2})?\)?|[+-]@(all|read)",
            0..12,
        ),
    ) {
        let mut rules = Rules::default();
        for word in words {
            rules = rules.clone().with(&[word.into()], |_, _| Ok(())).unwrap_or(rules);
        }
        prop_assert_eq!(Rules::from_text(&rules.permissions_text()).unwrap().selectors, &rules.selectors[..]);
        prop_assert_eq!(Rules::from_text(&rules.to_text()), Some(rules));
    }

    #[test]
    fn an_allowed_prefix_has_only_allowed_keys(
        pattern in r"[ab*?\[\\]{0,3}\*?", key in r"[ab*?\[\\]{0,4}", at in 0..5_usize,
    ) {
        let rules = rules(&format!("~{pattern}"));
        let selector = &rules.selectors()[0];
        let key = key.as_bytes();
        if selector.allows_prefix(&key[..key.len().min(at)], KeyAccess::READ) {
            prop_assert!(selector.allows_key(key, KeyAccess::READ));
        }
    }
}
