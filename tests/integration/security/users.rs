//! User permissions, reloading and isolation between users.

use trellis::base::level::Level;
use trellis::base::op::{OpKind, OpRef};
use trellis::base::reply::Wire;
use trellis::protocol::native::{AuthMessage, Forward, Hello, Message};

use super::{Secrets, native};
use crate::running::cli::cli_with;
use crate::running::{Client, Connection, Node, send_inline, until};

#[test]
fn reload_revokes_permissions_of_open_connections() {
    let secrets = Secrets::new();
    let mut node = secrets.node();
    let mut shop = Client::of(&node.main);
    assert_eq!([shop.ask("AUTH shop shop-pw"), shop.ask("SET shop:1 a")], ["+OK", "+OK"]);
    secrets.write("users", "[shop]\nnonsense");
    node.signal("HUP");
    secrets.write_users("read");
    until("the change", || {
        node.signal("HUP");
        shop.ask("SET shop:1 b").starts_with("-NOAUTH").then_some(())
    });
    assert_eq!(shop.ask("AUTH shop shop-pw"), "+OK");
    assert_eq!(shop.ask("SET shop:1 b"), "-NOPERM this user has no permissions to run the 'set' command");
    node.signal("TERM");
    node.wait();
    let log = node.log();
    for line in ["reload failed", "reloaded (SIGHUP)", "audit: refused"] {
        assert!(log.contains(line), "{line}: {log}");
    }
    for secret in ["hunter2", "shop-pw", "$argon2"] {
        assert!(!log.contains(secret), "{log}");
    }
}

#[test]
fn an_entry_for_a_user_is_made_without_a_node() {
    let made = cli_with("user", &[b"shop", b"--right", b"read", b"--keys", b"shop:"], b"secret\n");
    let entry = crate::running::cli::stdout_of(&made);
    assert!(entry.starts_with("[shop]\n") && entry.contains("$argon2id$") && !entry.contains("secret"), "{entry}");
    let secrets = Secrets::new();
    secrets.write("users", &entry);
    let node = Node::start(&["0", "--users-file", &secrets.text("users")]);
    assert_eq!(send_inline(&node.main, "AUTH shop secret\r\nACL WHOAMI\r\n", 3), "+OK\r\n$4\r\nshop\r\n");
    assert_eq!(cli_with("user", &[b"a b"], b"secret\n").status.code(), Some(2));
    assert_eq!(cli_with("user", &[b"a"], b"").status.code(), Some(2));
}

#[test]
fn user_revoked_mid_command_is_disconnected() {
    let secrets = Secrets::new();
    let mut node = secrets.node();
    let login = "set x 0 0 12\r\nshop shop-pw\r\n";
    let begun = format!("{login}get shop:1\r\nget {}", "a".repeat(1_500));
    let mut items = Connection::sending(&node.memcached, begun);
    items.expect("STORED\r\nEND\r\n");
    let mut shop = Client::of(&node.main);
    shop.send(&["AUTH shop shop-pw"]);
    secrets.write_users("read");
    until("the change", || {
        node.signal("HUP");
        shop.send(&["GET shop:1"]);
        shop.reply().starts_with("-NOAUTH").then_some(())
    });
    let _ = items.try_write(format!("\r\n{login}get shop:1\r\n"));
    assert_eq!(items.rest_until_error(), b"");
    // The node is still running and shuts down cleanly.
    node.signal("TERM");
    assert_eq!(node.wait().0, Some(0));
}

#[test]
fn cached_replies_are_isolated_per_user() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let set = "AUTH hunter2\r\nMSET shop:1 mine other{shop:1} theirs\r\n";
    assert_eq!(send_inline(&node.main, set, 2), "+OK\r\n+OK\r\n");
    let takes = |user, password, key: &str, value: &str| {
        let now =
            std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("a time").as_millis() as u64;
        let op = OpRef { key: key.as_bytes(), act: OpKind::GetDel, value: b"" };
        let forward = Forward {
            epoch: 0,
            timeout_ms: 5_000,
            level: Level::One,
            wire: Wire::Resp2,
            router: 7,
            together: false,
            retry: false,
            begun_ms: now,
            ops: vec![(1, op)],
        };
        let then = [
            Message::Proving(AuthMessage::Login { user, password }),
            Message::Forward { id: 1, start_by: u64::MAX / 2, forward },
        ];
        let response = native(&node, Hello { cluster: "trellis", peer: None }, &then);
        let answer = format!("${}\r\n{value}\r\n", value.len());
        assert!(response.contains(&format!("{:?}", answer.as_bytes())), "{value}: {response}");
    };
    takes("default", b"hunter2", "other{shop:1}", "theirs");
    // Another user reuses the same request ID.
    takes("shop", b"shop-pw", "shop:1", "mine");
    // Each user's retry gets that user's cached reply and is not applied again.
    takes("default", b"hunter2", "other{shop:1}", "theirs");
    takes("shop", b"shop-pw", "shop:1", "mine");
}

#[test]
fn read_only_user_cannot_store_long_names() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let name = "n".repeat(1_025);
    for (command, what) in [
        (format!("CLIENT SETNAME {name}"), "name"),
        (format!("HELLO 2 SETNAME {name}"), "name"),
        (format!("CLIENT SETINFO lib-name {name}"), "lib-name"),
        (format!("CLIENT SETINFO lib-ver {name}"), "lib-ver"),
    ] {
        let response = send_inline(&node.main, &format!("AUTH auditor auditor-pw\r\n{command}\r\n"), 2);
        assert_eq!(response, format!("+OK\r\n-ERR a {what} may have at most 1024 bytes, nothing was done\r\n"));
    }
}

#[test]
fn rights_cover_every_key_and_end_a_blocked_command() {
    let secrets = Secrets::new();
    let node = secrets.node();
    for command in ["SUNION shop:a other", "BLPOP shop:a other 0", "SORT shop:a GET sho*", "SORT other STORE shop:a"] {
        let replies = send_inline(&node.main, &format!("AUTH shop shop-pw\r\n{command}\r\n"), 2);
        assert!(replies.contains("-NOPERM"), "{command}: {replies}");
    }
    let mut shop = Client::of(&node.main);
    shop.send(&["AUTH shop shop-pw", "SORT shop:a GET shop:*", "BLPOP shop:a 0"]);
    shop.raw.expect("+OK\r\n*0\r\n");
    secrets.write_users("read");
    node.signal("HUP");
    assert_eq!(shop.raw.rest(), "");
}

#[test]
fn permissions_apply_to_every_call_of_a_script() {
    let secrets = Secrets::new();
    for (right, write_reply) in [("write", ":1"), ("read", "-NOPERM")] {
        secrets.write_users(right);
        let node = secrets.node();
        for (rest, expected) in [
            ("0 exists shop:1", ":0"),
            ("1 shop:1 incr shop:1", write_reply),
            ("1 other ping", "-NOPERM"),
            ("1 shop:{t} get {t}", "-NOPERM"),
            ("0 publish other x", "-NOPERM"),
            ("0 sort_ro shop:{t} get {t}*", "-NOPERM"),
        ] {
            let script = format!("EVAL 'return redis.call(unpack(ARGV))' {rest}");
            let replies = Client::of(&node.main).pipeline(&["AUTH shop shop-pw", &script]).join(" ");
            assert!(replies.contains(expected), "{right}, {rest}: {replies}");
        }
    }
}

#[test]
fn key_prefixes_apply_in_every_database() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let script = "EVAL 'return redis.call(unpack(ARGV))' 0 incr #";
    for command in ["INCR #", "MOVE # 0", "COPY shop:a # DB 3", "SUNION shop:a #", "SORT shop:a GET #*", script] {
        for (key, is_allowed) in [("shop:k", true), ("other", false)] {
            let command = command.replace('#', key);
            let replies = send_inline(&node.main, &format!("AUTH shop shop-pw\r\nSELECT 9\r\n{command}\r\n"), 3);
            assert!(
                if is_allowed { !replies.contains('-') } else { replies.contains("-NOPERM") },
                "{command}: {replies}"
            );
        }
    }
}

#[test]
fn tracking_and_monitor_respect_rights() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let [mut shop, mut admin] = [(); 2].map(|()| Client::of(&node.main));
    let id = admin.pipeline(&["AUTH hunter2", "GET k", "CLIENT ID"]).remove(2);
    shop.ask("HELLO 3 AUTH shop shop-pw");
    assert!(shop.ask("MONITOR").starts_with("-NOPERM"));
    assert!(shop.ask(&format!("CLIENT TRACKING ON REDIRECT {}", &id[1..])).starts_with("-ERR"));
    assert_eq!(shop.ask("CLIENT TRACKING ON BCAST"), "+OK");
    admin.pipeline(&["SET a{t} 1", "SET shop:{t} 1"]);
    assert_eq!(shop.reply(), "[invalidate [shop:{t}]]");
}
