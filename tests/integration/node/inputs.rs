//! Configuration and secret files as users save them.

use tempfile::NamedTempFile;
use trellis::access::keys::ClusterKeys;

use crate::running::cli::{cli, cli_with, stdout_of};
use crate::running::{Node, program, refused, send_inline, until};

const KEY: &str = "example-key-aaaaaaaaaaaaaaaaaaaaaaaa\n";

/// The same text as different editors save it.
pub(crate) fn saved_forms(text: &str) -> [Vec<u8>; 6] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        text.into(),
        text.trim_end().into(),
        text.replace('\n', "\r").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

/// Saves a file and returns it with the argument `--option=PATH`.
fn save(option: &str, content: impl AsRef<[u8]>) -> (NamedTempFile, String) {
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(&file, content).expect("the file is written");
    let argument = format!("--{option}={}", file.path().display());
    (file, argument)
}

fn config(option: &str, content: impl AsRef<[u8]>) -> trellis::config::Config {
    let (_file, argument) = save(option, content);
    trellis::options::from_args(["trellis", "0", &argument].map(Into::into), 1).expect("valid settings")
}

#[test]
fn settings_do_not_depend_on_encoding_or_case() {
    let plain = "eviction = 'lfu'\nfsync = 'os'\nlog-format = 'json'\nmax-memory = '4gb'\ndata-dir = 'é😀'\n";
    let typed = "eviction = 'LFU'\nfsync = 'OS'\nlog-format = 'Json'\nmax-memory = '4GiB'\ndata-dir = 'é😀'\n";
    for form in saved_forms(typed) {
        assert_eq!(config("config", form), config("config", plain));
    }
}

#[test]
fn quantities_may_have_fractions_and_several_units() {
    let typed = "max-memory = '1.5gb'\nmax-hints = '512Mi'\nforget-after = '1h30m'";
    assert_eq!(
        config("config", typed),
        config("config", "max-memory = '1536mb'\nmax-hints = '512mb'\nforget-after = '90m'")
    );
}

#[test]
fn flags_of_redis_server_name_their_equivalent() {
    for (flag, equivalent) in [("--requirepass", "--password-file"), ("--appendonly", "--data-dir")] {
        let message = String::from_utf8(refused(&[flag, "hunter2"]).stderr).expect("text");
        assert!(message.contains(equivalent) && !message.contains("hunter2"), "{message}");
    }
}

#[test]
fn a_bit_beyond_the_value_size_limit_names_the_setting() {
    let node = Node::start(&["0", "--max-value-size", "64mb"]);
    let replies = send_inline(&node.main, "SETBIT k 536870912 1\r\nGETBIT k 536870912\r\n", 2);
    assert!(replies.contains("--max-value-size") && replies.ends_with(":0\r\n"), "{replies}");
}

#[test]
fn mistakes_are_named_without_revealing_secrets() {
    let hash = trellis::access::users::hash(b"hunter2", [1; 16]);
    let glob = format!("[shop]\npassword = '{hash}'\nright = 'Write'\nkeys = ['shop:*']");
    let cases: &[(&str, &[u8], i32, &str)] = &[
        ("config", b"fsync = 'everysec'", 0, "without data-dir"),
        ("config", b"data-dir = '~/data'", 2, "`~/data` is not expanded"),
        ("config", b"unix = '$HOME/socket'", 2, "is not expanded"),
        ("config", b"port 5010\nmaxmemory 100mb\n", 2, "not a Redis configuration"),
        ("config", b"max-memory = '1,5gb'", 2, "max-memory"),
        ("config", b"requirepass = 'hunter2'", 2, "use password-file"),
        ("config", b"[commands]\nreport = ['/bin/true']\nwebhook-allow = ['a.example']", 2, "webhook-allow"),
        ("config", "port =\u{a0}5010".as_bytes(), 2, "no-break space"),
        ("config", "zone = “a”".as_bytes(), 2, "typographic quotes"),
        ("config", b"\n# caf\xe9", 2, "line 2: unsupported encoding"),
        ("password-file", b"hunter2\n  \n", 2, "must have one line"),
        ("password-file", b"hunter2 \r\n", 0, "trailing whitespace"),
        ("password-file", b"\xef\xbb\xbf\n", 2, "the password must have"),
        ("password-file", b"h\0u\0", 2, "UTF-16"),
        ("users-file", glob.as_bytes(), 0, "prefixes, not patterns"),
        ("users-file", b"shop = 'hunter2'", 2, "invalid type"),
        ("users-file", b"[shop]\nrights = 'read'", 2, "expected one of: password, right, keys"),
        ("cluster-key-file", b"# Trellis cluster key, keep this file secret\nhunter2", 2, "(1) append a new key"),
        ("cluster-key-file", b"\xef\xbb\xbf #hunter2", 2, "comments"),
        ("cluster-key-file", b"hunter2\n// a note", 2, "line 2: a cluster key file cannot have comments"),
        ("cluster-key-file", b"-----BEGIN OPENSSH PRIVATE KEY-----", 2, "headers"),
        ("cluster-key-file", b"The key of our production cluster:", 0, "every line is a key"),
    ];
    for (option, content, code, reason) in cases {
        let (_file, argument) = save(option, content);
        let output = refused(&["0", "--check-config", &argument]);
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(*code), "{message}");
        assert!(message.contains(reason) && !message.contains("hunter2"), "{reason}: {message}");
    }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_password_works_in_every_saved_form() {
    for form in saved_forms("pässword\n") {
        let (_users, users) = save("users-file", stdout_of(&cli_with("user", &[b"shop"], &form)));
        let (_password, password) = save("password-file", form);
        let node = Node::start(&["0", &password, &users]);
        assert_eq!(send_inline(&node.main, "AUTH pässword\r\nAUTH shop pässword\r\n", 2), "+OK\r\n+OK\r\n");
        stdout_of(&cli(&node.main, &format!("put k v --user shop {password}")));
    }
}

#[test]
fn a_refused_login_names_a_likely_mistake_in_the_password_file() {
    let (_file, password) = save("password-file", "secret\n");
    let node = Node::start(&["0", &password]);
    for (content, reason) in [("secret \n", "trailing whitespace"), ("", "is empty")] {
        let (_file, password) = save("password-file", content);
        let output = cli(&node.main, &format!("health {password}"));
        assert!(String::from_utf8_lossy(&output.stderr).contains(reason), "{output:?}");
    }
}

#[test]
fn members_join_when_only_one_secret_has_a_byte_order_mark() {
    for option in ["cluster-key-file", "password-file"] {
        let [(_a, plain), (_b, marked)] = ["", "\u{feff}"].map(|bom| save(option, format!("{bom}{KEY}")));
        let first = Node::start(&["0", &plain]);
        let second = Node::start(&["0", &first.main, &marked]);
        let mut nodes = [first, second];
        for node in &mut nodes {
            node.authorization = format!("Authorization: Bearer {}\r\n", KEY.trim_end());
            until("two live members", || {
                let members = &node.json("/v1/members")["members"];
                (members[0]["state"] == "alive" && members[1]["state"] == "alive").then_some(())
            });
        }
    }
}

#[test]
fn a_key_with_a_byte_order_mark_is_sent_as_earlier_releases_expect() {
    let marked = format!("\u{feff}{}", KEY.trim_end());
    let keys = ClusterKeys::given(&config("cluster-key-file", &marked).guard.secrets).expect("valid").expect("a key");
    let id = ring::hmac::sign(&ring::hmac::Key::new(ring::hmac::HMAC_SHA256, marked.as_bytes()), b"trellis key id");
    assert_eq!(keys.first().id().to_le_bytes(), id.as_ref()[..4]);
}

#[test]
fn no_program_repeats_the_password_of_a_url() {
    let node = Node::start(&["0"]);
    let at = &node.main;
    for url in [
        format!("redis://user:hunter2@{at}"),
        format!("rediss://:hunter2,@/#hunter2@{at}/0"),
        format!("redis://{at}?password=hunter2"),
        format!("user:hunter2@{at}"),
    ] {
        let bench = program(assert_cmd::cargo::cargo_bin!("trellis-bench")).arg(&url).output().expect("it starts");
        let mut outputs = vec![cli("status", &url), cli(at, &url), cli("certs", &url), bench];
        for output in [cli(&url, "status"), cli(&url, "ping"), cli(at, &format!("migrate {url}"))] {
            assert!(!format!("{output:?}").contains("hunter2"), "{output:?}");
        }
        outputs.extend([refused(&["0", &url]), refused(&[&url])]);
        outputs.extend(url.contains("://").then(|| cli(at, &format!("import {url}"))));
        for output in outputs {
            assert!(output.status.code() == Some(2) && !format!("{output:?}").contains("hunter2"), "{output:?}");
        }
    }
}
