//! Run-time users: replication, persistence, changes to open connections, and rules in scripts and other protocols.

use serde_json::Value as Json;
use trellis::client::ErrorKind;

use super::{Secrets, runtime};
use crate::running::{Client, Connection, Node, http, patient_options, until};

const NO_KEY: &str = "-NOPERM No permissions to access a key";

fn log_in(node: &Node, credentials: &str) -> Client {
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask(&format!("AUTH {credentials}")), "+OK");
    client
}

fn can_log_in(node: &Node, credentials: &str) -> bool {
    Client::of(&node.main).ask(&format!("AUTH {credentials}")) == "+OK"
}

#[track_caller]
fn set_user(admin: &mut Client, rules: &str) {
    assert_eq!(admin.ask(&format!("ACL SETUSER {rules}")), "+OK");
}

#[track_caller]
fn expect_closed(client: Client) {
    assert_eq!(client.raw.rest_until_error(), b"");
}

fn cluster(secrets: &Secrets) -> Vec<Node> {
    Node::cluster_with(3, &["--password-file", &secrets.text("password"), "--threads", "2"])
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn changes_apply_at_once_on_every_node() {
    let secrets = Secrets::new();
    let nodes = cluster(&secrets);
    let mut admin = log_in(&nodes[0], "hunter2");
    set_user(&mut admin, "app on >old ~app:* &news &sport +@all -@dangerous");
    let mut app = log_in(&nodes[1], "app old");
    assert_eq!(app.pipeline(&["SET app:1 v", "GET other", "ACL WHOAMI"]), ["+OK", NO_KEY, "app"]);

    set_user(&mut admin, "app >new <old");
    assert!(nodes.iter().all(|node| can_log_in(node, "app new") && !can_log_in(node, "app old")));
    assert_eq!(app.ask("GET app:1"), "v", "rotation keeps sessions");

    let [mut news, mut sport, mut blocked] = [(); 3].map(|()| log_in(&nodes[2], "app new"));
    assert_eq!(
        [news.ask("SUBSCRIBE news"), sport.ask("SUBSCRIBE sport")],
        ["[subscribe news :1]", "[subscribe sport :1]"]
    );
    blocked.send(&["BLPOP app:list 0"]);
    let mut observer = log_in(&nodes[2], "hunter2");
    until("the client blocks", || observer.ask("CLIENT LIST").contains("flags=b").then_some(()));
    assert_eq!(app.pipeline(&["MULTI", "WATCH app:1", "SET app:1 w", "GET app:1"])[2..], ["+QUEUED", "+QUEUED"]);
    set_user(&mut admin, "app -@write resetchannels &news");
    let replies = app.ask("EXEC");
    assert!(replies.starts_with("[-NOPERM ACLs rules changed") && replies.ends_with(" v]"), "{replies}");
    expect_closed(sport);
    assert_eq!(admin.pipeline(&["PUBLISH news x", "RPUSH app:list x"]), [":1", ":1"]);
    assert_eq!(news.reply(), "[message news x]");
    assert_eq!(blocked.reply(), "-NOPERM User app has no permissions to run the 'blpop' command");

    set_user(&mut admin, "app off");
    assert!(!can_log_in(&nodes[1], "app new") && app.ask("LLEN app:list") == ":1");
    assert_eq!(admin.ask("ACL DELUSER app nobody app"), ":1");
    for client in [app, news, blocked] {
        expect_closed(client);
    }
    assert_eq!(observer.ask("ACL USERS"), "[default]");
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn scripts_and_functions_obey_the_rules_on_every_coordinator() {
    let secrets = Secrets::new();
    let nodes = cluster(&secrets);
    set_user(&mut log_in(&nodes[0], "hunter2"), "app on >pw ~app:* %R~ref:* +@scripting +get +set +publish +sort");
    let mut app = log_in(&nodes[1], "app pw");
    let library = "#!lua name=l\\nredis.register_function('f', function(_, args) return redis.call(unpack(args)) end)";
    assert_eq!(app.ask(&format!("FUNCTION LOAD \"{library}\"")), "l");
    for n in 0..20 {
        let script = ["EVAL \"return redis.call(unpack(ARGV))\"", "FCALL f"][n % 2];
        let mut call = |args: &str| app.ask(&format!("{script} 1 app:{n} {args}"));
        assert_eq!([call(&format!("set app:{n} v")), call("get ref:1")], ["+OK", "$-1"]);
        for (args, error) in [
            ("set ref:1 v", "ACL failure in script: No permissions to access a key"),
            ("del app:1", "ACL failure in script: User app has no permissions to run the 'del' command"),
            ("publish news x", "ACL failure in script: No permissions to access a channel"),
            ("sort app:list get secret:*", "GET option of SORT denied"),
        ] {
            let reply = call(args);
            assert!(reply.starts_with(&format!("-ERR {error}")), "{args}: {reply}");
        }
    }
    assert_eq!(app.ask("EVAL \"return 1\" 1 ref:1"), NO_KEY);
}

#[test]
fn users_survive_a_restart_and_restrict_connections_without_authentication() {
    let dir = tempfile::tempdir().expect("a directory");
    let start = || Node::start(&["0", "--data-dir", dir.path().to_str().expect("a UTF-8 path")]);
    let mut node = start();
    let mut client = Client::of(&node.main);
    set_user(&mut client, "app on >pw ~app:* +@all (+get ~shared)");
    set_user(&mut client, "default on nopass ~* &* +@all");
    assert!(client.ask("ACL SETUSER default >pw").contains("--password-file"));
    assert_eq!(client.ask("ACL SAVE"), "+OK");
    let list = client.ask("ACL LIST");
    node.signal("KILL");
    node.wait();

    let node = start();
    let mut client = Client::of(&node.main);
    assert_eq!(client.ask("ACL LIST"), list);
    for back in ["RESET", "AUTH default any"] {
        assert_eq!(client.pipeline(&["AUTH app pw", "GET shared", "GET other"]), ["+OK", "$-1", NO_KEY]);
        assert!(client.ask("AUTH app wrong").starts_with("-WRONGPASS"));
        assert_eq!(client.pipeline(&["GET other", back, "GET other"])[..].join(" ").matches("NOPERM").count(), 1);
    }
    assert!(client.ask("ACL LOG 1").starts_with("[[count :4 reason key context toplevel object other username app "));
    let mut app = log_in(&node, "app pw");
    assert_eq!(app.ask("ACL DELUSER app"), ":1", "the reply precedes the disconnect");
    expect_closed(app);
}

#[test]
fn the_file_is_authoritative_and_passwords_stay_secret() {
    let secrets = Secrets::new();
    let mut node = secrets.node();
    let (mut admin, mut monitor) = (log_in(&node, "hunter2"), log_in(&node, "hunter2"));
    for command in ["ACL SETUSER shop off", "ACL DELUSER shop", "ACL SETUSER default off"] {
        assert!(admin.ask(command).contains("change the file"), "{command}");
    }
    assert_eq!([admin.ask("CONFIG SET slowlog-log-slower-than 0"), monitor.ask("MONITOR")], ["+OK", "+OK"]);
    set_user(&mut admin, "app on >runtime-pw ~* +@all");
    set_user(&mut admin, "kept on >runtime-pw");
    let mut shown = admin.pipeline(&["ACL SETUSER app <runtime-pw2", "SLOWLOG GET", "ACL LOG", "PING"]).concat();
    shown += &monitor.reply();

    let mut app = log_in(&node, "app runtime-pw");
    let hash = trellis::access::users::hash(b"file-pw", [1; 16]);
    secrets.write("users", &format!("[app]\npassword = \"{hash}\"\nright = \"read\"\n"));
    node.signal("HUP");
    until("the reload", || app.ask("GET a").starts_with("-NOAUTH").then_some(()));
    assert!(can_log_in(&node, "app file-pw") && !can_log_in(&node, "app runtime-pw"));
    assert!(can_log_in(&node, "kept runtime-pw"));
    assert_eq!(admin.ask("ACL USERS"), "[app default kept]");
    node.signal("TERM");
    node.wait();
    shown += &node.log();
    assert!(shown.contains("acl|setuser") && !shown.contains("runtime-pw"), "{shown}");
}

#[test]
fn other_protocols_obey_the_rules() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let mut admin = log_in(&node, "hunter2");
    set_user(&mut admin, "app on >pw ~app:* ~exact +get +set +scan");
    set_user(&mut admin, "most on >pw ~* +@all -@admin");
    set_user(&mut admin, "root on >pw ~* +@all");
    for (user, request, status) in [
        ("app", "PUT /v1/kv/app:1", 201),
        ("app", "GET /v1/kv/app:1", 200),
        ("app", "DELETE /v1/kv/app:1", 403),
        ("app", "GET /v1/kv/other", 403),
        ("app", "GET /v1/kv?prefix=app:", 200),
        ("app", "GET /v1/kv?prefix=exact", 403),
        ("app", "GET /v1/watch?prefix=exact", 403),
        ("app", "GET /v1/inspect?key=app:1", 403),
        ("app", "GET /v1/jobs/app:mail", 200),
        ("app", "GET /v1/jobs/mail", 403),
        ("app", "POST /v1/blobs", 200),
        ("app", "GET /v1/blobs", 403),
        ("app", "GET /v1/status", 403),
        ("most", "GET /v1/status", 200),
        ("most", "GET /v1/hooks", 403),
        ("most", "POST /v1/members/x/forget", 403),
        ("root", "GET /v1/hooks", 200),
    ] {
        http::expect(&node, request, &format!("Authorization: Bearer {user}:pw\r\n"), b"", status);
    }

    let mut items = Connection::sending(&node.memcached, "set x 0 0 6\r\napp pw\r\nset app:2 0 0 1\r\nv\r\n");
    items.expect("STORED\r\nSTORED\r\n");
    for denied in ["get other", "delete app:2", "touch app:2 1", "mg app:2 T1", "flush_all", "stats"] {
        items.write(format!("{denied}\r\n"));
        items.expect("CLIENT_ERROR this user has no permission for that\r\n");
    }
    items.write("mg app:2 v\r\n");
    items.expect("VA 1\r\nv\r\n");

    runtime().block_on(async {
        let client = patient_options().user("app", "pw").connect([&node.main]).await.expect("the password is right");
        assert!(client.set("app:3", "1").await.is_ok() && client.put_blob(&b"content"[..]).await.is_ok());
        assert_eq!(client.set("other", "1").await.expect_err("the key is denied").kind(), ErrorKind::Denied);
        assert_eq!(client.incr("app:3", 1).await.expect_err("the command is denied").kind(), ErrorKind::Denied);
    });
    set_user(&mut admin, "app resetpass");
    http::expect(&node, "GET /v1/kv/app:1", "Authorization: Bearer app:pw\r\n", b"", 401);
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn only_its_owner_can_use_an_upload_on_any_node() {
    let secrets = Secrets::new();
    let nodes = cluster(&secrets);
    set_user(&mut log_in(&nodes[0], "hunter2"), "ada on >pw ~* +@all");
    let (ada, other) = ("Authorization: Bearer ada:pw\r\n", "Authorization: Bearer hunter2\r\n");
    let begun = http::expect(&nodes[0], "POST /v1/uploads", ada, b"", 201);
    let begun: Json = serde_json::from_slice(&begun.body).expect("JSON");
    let path = format!("/v1/uploads/{}", begun["id"].as_str().expect("an ID"));
    let requests =
        [(format!("PATCH {path}?offset=0"), "content"), (format!("GET {path}"), ""), (format!("POST {path}"), "")];
    http::expect(&nodes[1], &format!("DELETE {path}"), other, b"", 404);
    for (request, body) in requests {
        http::expect(&nodes[1], &request, other, body.as_bytes(), 404);
        http::expect(&nodes[2], &request, ada, body.as_bytes(), 200);
    }
}
