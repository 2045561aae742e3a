//! Authentication and authorization with passwords, users and cluster keys.
//! `docs/reference/SECURITY.md` has the threat model.

mod acl;
mod keys;
mod tls;
mod users;

use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use crate::running::cli::{cli, expect};
use crate::running::{
    Connection, DEADLINE, Node, http, parse_metrics, patient_options, resp, send_inline, send_raw, until,
};
use trellis::access::handshake::{AuthMethod, Login};
use trellis::access::users::hash;
use trellis::client::{Client, ErrorKind};
use trellis::commands::COMMANDS;
use trellis::net::{self, Net};
use trellis::protocol::datagram::{Kind, Stamp, encode};
use trellis::protocol::native::frame::{cut, decode, to_bytes};
use trellis::protocol::native::{Ask, AuthMessage, Hello, Key, Message, PREFACE, PeerHello};

/// Temporary password, users and cluster key files.
struct Secrets {
    dir: tempfile::TempDir,
}

impl Secrets {
    fn new() -> Self {
        let secrets = Self { dir: tempfile::tempdir().expect("a directory") };
        secrets.write("password", "hunter2\n");
        secrets.write("key", &"k".repeat(32));
        secrets.write_users("write");
        secrets
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), text).expect("the file is written");
    }

    /// Defines `shop`, restricted to a key prefix, and `auditor`, with read access to all keys.
    fn write_users(&self, right_of_shop: &str) {
        let (shop, auditor) = (hash(b"shop-pw", [1; 16]), hash(b"auditor-pw", [2; 16]));
        let users = format!(
            "[shop]\npassword = \"{shop}\"\nright = \"{right_of_shop}\"\nkeys = [\"shop:\"]\n\
             [auditor]\npassword = \"{auditor}\"\nright = \"read\"\n"
        );
        self.write("users", &users);
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().expect("a UTF-8 path").to_owned()
    }

    /// Starts a node that requires authentication and has a memcached port.
    fn node(&self) -> Node {
        let (password, users) = (self.text("password"), self.text("users"));
        Node::start(&["0", "--password-file", &password, "--users-file", &users, "--memcached-port", "0"])
    }
}

fn exchange(address: &str, sent: &[u8]) -> String {
    String::from_utf8_lossy(&send_raw(address, sent)).into_owned()
}

/// Returns the status and the whole response.
fn http(node: &Node, headers: &str, request: &str) -> (u16, String) {
    let response = http::send(node, request, headers, "");
    (response.status(), response.to_string())
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime")
}

fn count(node: &Node, name: &str) -> f64 {
    let (status, page) = node.http("GET", "/metrics");
    assert_eq!(status, 200, "{page}");
    parse_metrics(&page)[&format!("trellis_{name}_total")]
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn password_authenticates_members_and_clients() {
    let secrets = Secrets::new();
    let password = secrets.text("password");
    let nodes = Node::cluster_with(3, &["--password-file", &password]);
    let login = "AUTH hunter2\r\n";
    assert_eq!(send_inline(&nodes[1].main, &format!("{login}SET k v\r\n"), 2), "+OK\r\n+OK\r\n");
    assert_eq!(send_inline(&nodes[2].main, &format!("{login}GET k\r\n"), 3), "+OK\r\n$1\r\nv\r\n");
    let server = &nodes[0].main;
    expect(&cli(server, &format!("--password-file {password} get k --newline")), 0, "v\n", "");
    let refused = format!(
        "{server} refused: NOAUTH Authentication required. Try --password-file, and --user; or set TRELLIS_PASSWORD\n"
    );
    expect(&cli(server, "get k"), 1, "", &refused);
    runtime().block_on(async {
        let client =
            patient_options().user("default", "hunter2").connect([server]).await.expect("the password is right");
        assert_eq!(client.incr("n", 1).await, Ok(1));
        let wrong = patient_options().user("default", "hunter3").connect([server]).await.expect_err("it is wrong");
        assert!(wrong.to_string().contains("WRONGPASS"), "{wrong}");
        assert!(Client::connect([server]).await.is_err());
    });
}

#[test]
fn resp_commands_require_authentication() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let all = COMMANDS.iter().flat_map(|command| std::iter::once(command).chain(command.subcommands));
    let (mut refused, mut open) = (0, Vec::new());
    for command in all {
        let count = command.arity.unsigned_abs() as usize;
        let name = command.name.replace('|', " ");
        let words = name.split(' ').count();
        let line = format!("{name}{}\r\n", " 1".repeat(count.saturating_sub(words)));
        let answer = exchange(&node.main, line.as_bytes());
        if answer.contains("NOAUTH ") {
            refused += 1;
        } else if !answer.starts_with("-ERR wrong number of arguments")
            && !answer.starts_with("-ERR unknown subcommand")
        {
            open.push(command.name);
        }
    }
    assert_eq!(open, ["quit", "reset", "auth"]);
    assert!(refused > 150, "{refused}");
}

#[test]
fn memcached_commands_require_authentication() {
    let secrets = Secrets::new();
    let node = secrets.node();
    assert_eq!(send_inline(&node.main, "AUTH hunter2\r\nSET k 1\r\n", 2), "+OK\r\n+OK\r\n");
    for command in [
        "get k",
        "gets k",
        "gat 0 k",
        "gats 0 k",
        "delete k",
        "incr k 1",
        "decr k 1",
        "touch k 0",
        "stats",
        "stats settings",
        "version",
        "verbosity 1",
        "flush_all",
        "cache_memlimit 64",
        "watch",
        "shutdown",
        "slabs reassign 1 2",
        "lru_crawler crawl all",
        "mg k v",
        "md k",
        "ma k",
        "me k",
        "mn",
        "add k 0 0 1\r\n2",
        "replace k 0 0 1\r\n2",
        "append k 0 0 1\r\n2",
        "cas k 0 0 1 1\r\n2",
        "ms k 1\r\n2",
    ] {
        let answer = exchange(&node.memcached, format!("{command}\r\n").as_bytes());
        let is_refused = !answer.is_empty() && answer.lines().all(|line| line == "CLIENT_ERROR unauthenticated");
        assert!(is_refused, "{command}: {answer}");
    }
    assert_eq!(send_inline(&node.main, "AUTH hunter2\r\nGET k\r\n", 3), "+OK\r\n$1\r\n1\r\n");
}

#[test]
fn unauthenticated_clients_have_size_and_time_limits() {
    let secrets = Secrets::new();
    let node = secrets.node();
    for (sent, answer) in [
        (b"*11\r\n".to_vec(), "-ERR Protocol error: unauthenticated multibulk length\r\n"),
        (b"*2\r\n$4\r\nAUTH\r\n$16385\r\n".to_vec(), "-ERR Protocol error: unauthenticated bulk length\r\n"),
        (vec![b'a'; 40_000], "-ERR Protocol error: too big inline request\r\n"),
    ] {
        let response = exchange(&node.main, &sent);
        assert!(answer.starts_with(&response) || response == answer, "{response}");
    }
    // Memcached clients, and frames of the native protocol.
    assert_eq!(exchange(&node.memcached, &[b'a'; 5_000]), "");
    assert_eq!(exchange(&node.memcached, b"set x 0 0 999999\r\n"), "");
    let large = [&PREFACE[..], &u32::MAX.to_le_bytes()].concat();
    assert!(exchange(&node.main, &large).contains("frame"));
    // HTTP: an unterminated header and an oversized body.
    let head = format!("GET /v1/status HTTP/1.1\r\nHost: a\r\nX: {}", "a".repeat(1 << 20));
    let response = exchange(&node.admin, head.as_bytes());
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 4"), "{response}");
    let put = http::encode("PUT /v1/kv/a", &format!("Content-Length: {}\r\n", 1u64 << 40), "a".repeat(1 << 20));
    let response = exchange(&node.admin, &put);
    assert!(response.is_empty() || response.starts_with("HTTP/1.1 401 "), "{response}");
    // An idle unauthenticated connection times out.
    let began = Instant::now();
    let silent = Connection::sending(&node.main, "PING\r\n");
    assert_eq!(silent.rest_until_error(), b"-NOAUTH Authentication required.\r\n");
    assert!((8..DEADLINE.as_secs()).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[test]
fn http_requires_authentication_except_for_public_pages() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let (_, description) = node.http("GET", "/openapi.json");
    let description: serde_json::Value = serde_json::from_str(&description).expect("JSON");
    let mut open = Vec::new();
    for (path, methods) in description["paths"].as_object().expect("paths") {
        for method in methods.as_object().expect("methods").keys().filter(|method| *method != "parameters") {
            let path = path.replace("{id}", "x").replace("{key}", "shop%3A1");
            // A valid watch would never end.
            let path = path.replace("/watch", "/watch?cursor=invalid");
            let request = format!("{} {path}", method.to_uppercase());
            match http(&node, "", &request) {
                (401, answer) => assert!(answer.to_lowercase().contains("www-authenticate: basic"), "{answer}"),
                _ => open.push(path.clone()),
            }
            // A read-only user cannot make changes.
            let reads = ["get", "head"].contains(&method.as_str());
            let (status, answer) = http(&node, "Authorization: Bearer auditor:auditor-pw\r\n", &request);
            let is_for_admins = ["/v1/jobs", "/v1/job-counts", "/v1/settings"].contains(&path.as_str())
                || ["/v1/routes", "/v1/hooks", "/v1/slowlog", "/v1/cluster/"]
                    .iter()
                    .any(|start| path.starts_with(start));
            let is_for_writers = !reads || path.starts_with("/v1/uploads");
            assert_eq!(status == 403, is_for_writers || is_for_admins, "{request}: {answer}");
        }
    }
    open.sort();
    open.dedup();
    assert_eq!(open, ["/", "/health/live", "/health/ready", "/openapi.json"]);
    assert_eq!(http(&node, "Authorization: Basic ZGVmYXVsdDpodW50ZXIy\r\n", "GET /v1/status").0, 200);
    assert_eq!(http(&node, "Authorization: Bearer hunter3\r\n", "GET /v1/status").0, 401);
}

#[test]
fn every_protocol_enforces_key_prefixes() {
    let secrets = Secrets::new();
    let node = secrets.node();
    assert_eq!(send_inline(&node.main, "AUTH hunter2\r\nMSET shop:1 mine other theirs\r\n", 2), "+OK\r\n+OK\r\n");
    let noperm = "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n";
    let script = "AUTH shop shop-pw\r\nGET shop:1\r\nGET other\r\nMULTI\r\nGET other\r\nEXEC\r\n";
    let aborted = "-EXECABORT Transaction discarded because of previous errors.\r\n";
    assert_eq!(send_inline(&node.main, script, 7), format!("+OK\r\n$4\r\nmine\r\n{noperm}+OK\r\n{noperm}{aborted}"));
    // HTTP, with different spellings of the path.
    let shop = "Authorization: Bearer shop:shop-pw\r\n";
    assert!(http(&node, shop, "GET /v1/kv/shop%3A1").1.ends_with("mine"));
    for path in
        ["other", "%6fther", "./other", "%2e/other", "/other", "other?key=shop:1", "other#shop:1", "other;shop:1"]
    {
        for method in ["GET", "PUT", "DELETE"] {
            let (status, answer) = http(&node, shop, &format!("{method} /v1/kv/{path}"));
            assert!([400, 403].contains(&status), "{method} {path}: {answer}");
        }
    }
    // Keys are not normalized as paths, so these are within the user's prefix.
    for path in ["shop:/../other", "shop%3A/%2e%2e/other"] {
        assert_eq!(http(&node, shop, &format!("DELETE /v1/kv/{path}")).0, 404, "{path}");
    }
    for path in ["/v1/kv", "/v1/kv?prefix=", "/v1/kv?prefix=sho", "/v1/kv?prefix=other", "/v1/%6bv", "/v1/%6bv/other"] {
        let (status, answer) = http(&node, shop, &format!("GET {path}"));
        assert!(status >= 400 && !answer.contains("other\""), "{path}: {answer}");
    }
    assert!(http(&node, shop, "GET /v1/kv?prefix=shop:").1.contains("shop:1"));
    // The memcached protocol.
    let login = "set x 0 0 12\r\nshop shop-pw\r\n";
    let denied = "CLIENT_ERROR this user has no permission for that\r\n";
    let response = exchange(
        &node.memcached,
        format!("{login}get shop:1\r\nget shop:1 other\r\ndelete other\r\nflush_all\r\n").as_bytes(),
    );
    assert_eq!(response, format!("STORED\r\nVALUE shop:1 0 4\r\nmine\r\nEND\r\n{denied}{denied}{denied}"));
    // The native protocol.
    runtime().block_on(async {
        let client =
            patient_options().user("shop", "shop-pw").connect([&node.main]).await.expect("the password is right");
        assert_eq!(client.get("shop:1").await.expect("a permitted key").as_deref(), Some(&b"mine"[..]));
        assert_eq!(client.get("other").await.expect_err("a forbidden key").kind(), ErrorKind::Denied);
        assert_eq!(client.set("other", "x").await.expect_err("a forbidden key").kind(), ErrorKind::Denied);
        assert!(client.command(["CONFIG", "GET", "*"]).await.is_err());
        let forget = client.admin(None::<&str>, "POST v1/members/x/forget").await;
        assert!(forget.is_err_and(|error| error.kind() == ErrorKind::Denied));
    });
    assert_eq!(
        send_inline(&node.main, "AUTH hunter2\r\nGET other\r\n", 3),
        "+OK\r\n$6\r\ntheirs\r\n",
        "nothing was changed"
    );
}

/// Connects from the loopback address `127.0.0.{last}`.
fn connect_from(last: u8, to: &str) -> resp::Client {
    let runtime = runtime();
    let stream = runtime.block_on(async {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, last], 0).into()).expect("an address of this machine");
        socket.connect(to.parse().expect("an address")).await.expect("the node accepts")
    });
    let stream = stream.into_std().expect("a plain socket");
    stream.set_nonblocking(false).expect("it can wait");
    resp::Client { raw: Connection::over(stream) }
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn failed_logins_are_throttled_per_address() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let began = Instant::now();
    let guess = |n: usize| {
        let (mut client, mut wrong, mut unseen) = (connect_from(2, &node.main), 0, 0);
        for guess in 0..10 {
            client.send(&[&format!("AUTH shop guess-{n}-{guess}")]);
            let Ok(line) = client.raw.try_line() else { break };
            match line.split(' ').next() {
                Some("-WRONGPASS") => wrong += 1,
                Some("-BUSY") => unseen += 1,
                _ => panic!("{line}"),
            }
        }
        (wrong, unseen)
    };
    let response: Vec<(u64, u64)> = std::thread::scope(|scope| {
        let guessers: Vec<_> = (0..40).map(|n| scope.spawn(move || guess(n))).collect();
        // A login from another address still succeeds.
        let mut other = connect_from(3, &node.main);
        assert_eq!(other.ask("AUTH auditor auditor-pw"), "+OK");
        guessers.into_iter().map(|guesser| guesser.join().expect("the login thread finishes")).collect()
    });
    let (wrong, unseen) = response.iter().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    // The first ten attempts are not throttled, and a few more may be in flight when throttling starts.
    assert!(wrong <= 10 + began.elapsed().as_secs() + 5, "{wrong} in {:?}", began.elapsed());
    assert!(unseen > 200, "{unseen}");
    assert!(count(&node, "logins_refused_too_many") >= unseen as f64 && count(&node, "logins_failed") >= wrong as f64);
}

/// Sends a hello and further frames on a native connection, and returns the replies.
fn native(node: &Node, hello: Hello<'_>, then: &[Message<'_>]) -> String {
    let mut sent = PREFACE.to_vec();
    sent.extend_from_slice(&to_bytes(&Message::Hello(hello)));
    for message in then {
        sent.extend_from_slice(&to_bytes(message));
    }
    let (mut answer, mut response) = (bytes::BytesMut::from(&send_raw(&node.main, sent)[..]), String::new());
    while let Ok(Some(payload)) = cut(&mut answer, 1 << 20) {
        response.push_str(&format!("{:?}\n", decode(&payload).expect("a frame")));
    }
    response
}

#[test]
fn native_protocol_requires_authentication() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let client = Hello { cluster: "trellis", peer: None };
    let peer = Hello { cluster: "trellis", peer: Some(PeerHello { node: "x", incarnation: 1, expects: None }) };
    let membership = || Message::Ask { id: 1, ask: Ask::Membership(b"") };
    let forged = Message::Proving(AuthMessage::Member { key: 1, nonce: [0; 16], proof: [0; 32] });
    let login = |user, password| Message::Proving(AuthMessage::Login { user, password });
    for (hello, then, reason) in [
        (client.clone(), vec![membership()], "NOAUTH"),
        (client.clone(), vec![login("", b""), membership()], "NOAUTH"),
        (client.clone(), vec![login("default", b"x"), membership()], "WRONGPASS"),
        (client.clone(), vec![forged.clone(), membership()], "key mismatch"),
        (peer.clone(), vec![membership()], "this cluster has a key"),
        (peer.clone(), vec![login("default", b"hunter2"), membership()], "this cluster has a key"),
        (peer, vec![forged, membership()], "key mismatch"),
    ] {
        let response = native(&node, hello, &then);
        assert!(
            response.contains("Refused") && response.contains(reason) && !response.contains("Welcome"),
            "{response}"
        );
    }
    // Even the default user cannot send peer requests.
    let response = native(&node, client, &[login("default", b"hunter2"), membership()]);
    assert!(
        response.contains("Welcome") && response.contains("NOPERM") && !response.contains("Membership"),
        "{response}"
    );
    // Logging out drops all permissions.
    runtime().block_on(async {
        let login = Login { user: "auditor".into(), password: "auditor-pw".to_owned().into() };
        let (address, pass) = (node.main.parse().expect("an address"), (AuthMethod::Login(Arc::new(login)), "trellis"));
        let mut known = net::client::Client::connect(Net::Os, address, pass, DEADLINE).await.expect("the node accepts");
        let status = || Ask::Admin(b"v1/status");
        known.ask(status(), |_| Some(())).await.expect("it may read");
        let reset = Ask::Command { level: None, args: vec![Key(b"RESET")] };
        known.ask(reset, |_| Some(())).await.expect("access is allowed");
        let refused = known.ask(status(), |_| Some(())).await.expect_err("not authenticated");
        assert_eq!(refused.to_string(), "NOAUTH Authentication required.");
    });
}

#[test]
#[cfg_attr(unoptimized, ignore = "slow")]
fn a_node_without_the_key_does_not_join_and_says_why() {
    let secrets = Secrets::new();
    let key = secrets.text("key");
    secrets.write("other-key", &"o".repeat(32));
    let other = secrets.text("other-key");
    let nodes = Node::cluster_with(2, &["--cluster-key-file", &key]);
    for (options, reason) in
        [(vec![], "has a key"), (vec!["--cluster-key-file", other.as_str()], "cluster key mismatch")]
    {
        let foreign_node = Node::start(&[&["0", nodes[0].main.as_str()], &options[..]].concat());
        until(format!("the reason: {reason}"), || {
            let (status, answer) = foreign_node.http("GET", "/health/ready");
            (status == 503 && answer.contains(reason)).then_some(())
        });
        assert_eq!(nodes[0].json("/v1/members")["members"].as_array().map(Vec::len), Some(2));
    }
    assert!(count(&nodes[0], "gossip_refused_foreign") > 0.0);
    assert!(count(&nodes[0], "members_refused_unproven") > 0.0);
    // A cluster key does not require clients to authenticate.
    assert_eq!(send_inline(&nodes[1].main, "SET a b\r\n", 1), "+OK\r\n");
    runtime().block_on(async {
        let client = patient_options().connect([&nodes[0].main]).await.expect("clients need no password");
        assert_eq!(client.get("a").await.expect("it is there").as_deref(), Some(&b"b"[..]));
    });
}

#[test]
fn forged_replayed_and_foreign_gossip_is_refused_and_counted() {
    let secrets = Secrets::new();
    let key = secrets.text("key");
    // A seed that listens and answers nothing.
    let seed = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    seed.set_read_timeout(Some(DEADLINE)).expect("a nonzero timeout");
    let address = seed.local_addr().expect("bound").to_string();
    let node = Node::start(&["0", &address, "--cluster-key-file", &key]);
    let mut heard = [0; 2048];
    let (bytes, from) = seed.recv_from(&mut heard).expect("the node announces itself");
    let sealed = &heard[..bytes];
    assert!(sealed.starts_with(b"TRG\x02") && !sealed.windows(9).any(|part| part == b"127.0.0.1"));
    let mut forged = sealed.to_vec();
    *forged.last_mut().expect("a tag") ^= 1;
    let fingerprint = "trellis".parse::<trellis::base::id::ClusterName>().expect("a name").fingerprint();
    let open = encode(Stamp { cluster: fingerprint, digest: 1, epoch: 1 }, Kind::Packet, b"");
    for (datagram, counter) in
        [(&forged[..], "gossip_refused_forged"), (&open, "gossip_refused_foreign"), (sealed, "gossip_refused_replayed")]
    {
        until(counter, || {
            seed.send_to(datagram, from).expect("it is sent");
            (count(&node, counter) > 0.0).then_some(())
        });
    }
}

#[test]
fn cross_site_browser_requests_are_rejected() {
    let node = Node::start(&["0"]);
    let posted = exchange(&node.main, b"POST / HTTP/1.1\r\nHost: localhost\r\n\r\nSET k v\r\n");
    assert_eq!(posted, "-ERR Protocol error: this port does not speak HTTP\r\n");
    assert_eq!(send_inline(&node.main, "EXISTS k\r\n", 1), ":0\r\n");
    for (headers, status) in [
        ("Host: localhost:1", 200),
        ("Host: [::1]:1", 200),
        ("Host: lured.example:1", 403),
        ("Host: localhost:1\r\nOrigin: http://localhost:1", 200),
        ("Host: localhost:1\r\nOrigin: http://lured.example", 403),
        ("Host: localhost:1\r\nOrigin: null", 403),
    ] {
        let (found, answer) = http(&node, &format!("{headers}\r\n"), "GET /v1/kv");
        assert_eq!(found, status, "{headers}: {answer}");
    }
}

#[test]
fn request_smuggling_is_rejected() {
    let secrets = Secrets::new();
    let node = secrets.node();
    let hidden = "GET /v1/status HTTP/1.1\r\nHost: a\r\n\r\n";
    let login = "Authorization: Bearer hunter2\r\n";
    for head in [
        format!("Content-Length: {}\r\nTransfer-Encoding: chunked\r\n", hidden.len() + 5),
        "Content-Length: 0\r\nContent-Length: 5\r\n".to_owned(),
        "Transfer-Encoding: xchunked\r\n".to_owned(),
        "Content-Length: 0\r\n".to_owned(),
    ] {
        let request = format!("PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\n{login}{head}\r\n0\r\n\r\n{hidden}");
        let answer = exchange(&node.admin, request.as_bytes());
        assert!(!answer.contains("node_id"), "{head}: {answer}");
    }
}
