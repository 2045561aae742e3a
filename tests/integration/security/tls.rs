//! TLS on every port, with certificates from `trellis-cli certs` and with invalid ones.
//! `tests/clients/check_security.py` covers third-party clients.

use std::path::PathBuf;
use std::process::Output;
use std::sync::Arc;

use crate::running::cli::{cli_with, stdout_of};
use crate::running::{Connection, DEADLINE, Node, patient_options, until};
use bytes::BytesMut;
use trellis::access::handshake::AuthMethod;
use trellis::access::keys::ClusterKeys;
use trellis::base::op::{OpKind, OpRef};
use trellis::base::reply::Wire;
use trellis::client::Level;
use trellis::config::secrets::{Secrets, TlsTexts};
use trellis::net::handshake::handshake;
use trellis::net::tls::TlsClientConfig;
use trellis::net::{Connector, Net};
use trellis::protocol::native::{Forward, Message, PeerHello, frame};

/// A temporary certificate authority and cluster key.
struct Authority {
    dir: tempfile::TempDir,
}

impl Authority {
    fn new() -> Self {
        let authority = Self { dir: tempfile::tempdir().expect("a directory") };
        stdout_of(&authority.certs("init", &[]));
        std::fs::write(authority.path("key"), "k".repeat(32)).expect("the file is written");
        authority
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        self.path(name).to_str().expect("a UTF-8 path").to_owned()
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).expect("the file is there")
    }

    fn certs(&self, what: &str, rest: &[&str]) -> Output {
        let dir = self.text("");
        let args = [&[what, dir.as_str()], rest].concat();
        cli_with("certs", &args.iter().map(|arg| arg.as_bytes()).collect::<Vec<_>>(), b"")
    }

    /// Signs a certificate for node `a` after `change` has edited it, and saves it as `name`.
    fn issue(&self, name: &str, change: fn(&mut rcgen::CertificateParams)) {
        let ca_key = rcgen::KeyPair::from_pem(&self.read("ca-key.pem")).expect("a key");
        let id = u32::from_be_bytes(ca_key.public_key_raw()[1..5].try_into().expect("four bytes"));
        let mut ca = rcgen::CertificateParams::default();
        ca.distinguished_name.push(rcgen::DnType::CommonName, format!("Trellis cluster authority {id:08x}"));
        let names = ["member.trellis", "a.member.trellis"].map(String::from);
        let mut params = rcgen::CertificateParams::new(names).expect("valid names");
        change(&mut params);
        let key = rcgen::KeyPair::generate().expect("a key");
        let certificate = params.signed_by(&key, &rcgen::Issuer::new(ca, ca_key)).expect("a certificate");
        std::fs::write(self.path(&format!("{name}.pem")), certificate.pem()).expect("the file is written");
        std::fs::write(self.path(&format!("{name}-key.pem")), key.serialize_pem()).expect("the file is written");
    }

    /// The arguments of a node with the certificate of `name`.
    fn node(&self, id: &str, name: &str, seeds: &[&str]) -> Vec<String> {
        let files = [
            ("--tls-cert", format!("{name}.pem")),
            ("--tls-key", format!("{name}-key.pem")),
            ("--tls-ca", "ca.pem".into()),
        ];
        let mut args: Vec<String> = ["0"].iter().chain(seeds).map(|arg| (*arg).to_owned()).collect();
        args.extend(files.iter().flat_map(|(option, file)| [(*option).to_owned(), self.text(file)]));
        args.extend(["--cluster-key-file".to_owned(), self.text("key"), "--node-id".to_owned(), id.to_owned()]);
        args
    }

    fn start(&self, id: &str, name: &str, seeds: &[&str]) -> Node {
        let args = self.node(id, name, seeds);
        Node::start(&args.iter().map(String::as_str).collect::<Vec<_>>())
    }

    /// Runs `trellis-cli` against a node over TLS.
    fn ask(&self, node: &Node, line: &str) -> Output {
        let ca = self.text("ca.pem");
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).chain([&b"--tls-ca"[..], ca.as_bytes()]).collect();
        cli_with(&node.main, &args, b"")
    }

    /// Returns a client configuration that trusts this CA and presents the certificate of `name`, if given.
    fn client_config(&self, name: Option<&str>) -> TlsClientConfig {
        let own = name.map(|name| TlsTexts {
            cert: self.read(&format!("{name}.pem")),
            key: self.read(&format!("{name}-key.pem")).into(),
            ca: None,
        });
        TlsClientConfig::new(&self.read("ca.pem"), own.as_ref()).expect("certificates")
    }

    /// Returns the number of members that `node` considers alive.
    fn members(&self, node: &Node) -> usize {
        let page: serde_json::Value = serde_json::from_str(&stdout_of(&self.ask(node, "status --json"))).expect("JSON");
        let members = page["members"].as_array().expect("members");
        members.iter().filter(|member| member["state"] == "alive").count()
    }
}

#[test]
fn members_with_certificates_form_a_cluster_and_serve_by_tls_alone() {
    let authority = Authority::new();
    for id in ["a", "b"] {
        stdout_of(&authority.certs("node", &[id]));
    }
    let a = authority.start("a", "a", &["--io-threads", "2"]);
    let b = authority.start("b", "b", &[&a.main]);
    until("both members", || (authority.members(&a) == 2 && authority.members(&b) == 2).then_some(()));
    assert_eq!(stdout_of(&authority.ask(&a, "put k v --consistency all")), "OK\n");
    assert_eq!(stdout_of(&authority.ask(&b, "get k --newline --consistency quorum")), "v\n");
    // Round-trip a value that spans many TLS records.
    let large = vec![b'x'; 3_000_000];
    let ca = authority.text("ca.pem");
    let put = cli_with(&a.main, &[b"put", b"large", b"-", b"--tls-ca", ca.as_bytes()], &large);
    assert_eq!(stdout_of(&put), "OK\n");
    assert!(authority.ask(&b, "get large").stdout == large);
    assert_eq!(Connection::sending(&a.main, "PING\r\n").rest_until_error(), b"-ERR this port speaks TLS\r\n");
    assert_eq!(cli_with(&a.main, &[b"get", b"k"], b"").status.code(), Some(3));
}

#[test]
fn invalid_member_certificate_is_rejected_and_logged() {
    let (ours, other) = (Authority::new(), Authority::new());
    stdout_of(&ours.certs("node", &["a"]));
    ours.issue("old", |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
    stdout_of(&other.certs("node", &["x"]));
    // A node validates its own certificate at startup.
    let args = ours.node("b", "a", &[]);
    let refused = crate::running::refused(&args.iter().map(String::as_str).collect::<Vec<_>>());
    assert!(String::from_utf8_lossy(&refused.stderr).contains("must name `b.member.trellis`"), "{refused:?}");
    let mut a = ours.start("a", "a", &[]);
    // This node has the cluster key, but a certificate from another CA.
    let foreign_node = other.start("x", "x", &[&a.main]);
    until("the refusal", || {
        let (status, page) = https(&foreign_node, "GET /health/ready");
        (status == 503 && page.contains("ertificate")).then_some(())
    });
    let expired = format!("health --tls-cert {} --tls-key {}", ours.text("old.pem"), ours.text("old-key.pem"));
    assert!(!ours.ask(&a, &expired).status.success());
    assert_eq!(ours.members(&a), 1);
    drop(foreign_node);
    a.signal("TERM");
    a.wait();
    let log = a.log();
    assert!(log.contains("UnknownIssuer") || log.contains("UnknownCA") || log.contains("CertificateUnknown"), "{log}");
    assert!(log.contains("certificate expired"), "{log}");
}

#[test]
fn member_id_must_match_its_certificate() {
    let authority = Authority::new();
    for id in ["a", "b"] {
        stdout_of(&authority.certs("node", &[id]));
    }
    let mut a = authority.start("a", "a", &[]);
    let secrets = Secrets { cluster_keys: vec![authority.read("key").into()], ..Secrets::default() };
    let keys = Arc::new(ClusterKeys::given(&secrets).expect("a good key").expect("one key"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let welcome = |shows: Option<&str>, says: &str| {
        runtime.block_on(async {
            let way = Connector { net: Net::Os, tls: Some(authority.client_config(shows)) };
            let mut stream = way.connect_by_name(&a.main, DEADLINE).await.expect("the node is there");
            let peer = Some(PeerHello { node: says, incarnation: 1, expects: Some("a") });
            let greeting = (AuthMethod::Member(keys.clone()), "trellis", peer);
            handshake(&mut stream, &mut BytesMut::new(), greeting, || ()).await.map(|welcomed| welcomed.node)
        })
    };
    // The membership is checked after the certificate.
    let unknown = welcome(Some("b"), "b").expect_err("b has not joined").to_string();
    assert!(unknown.contains("has not reported its features"), "{unknown}");
    for (shows, says) in [(Some("b"), "c"), (Some("b"), "a"), (None, "b")] {
        let refused = welcome(shows, says).expect_err("identity mismatch").to_string();
        assert!(refused.contains("no member certificate for that node ID"), "{shows:?} as {says}: {refused}");
    }
    a.signal("TERM");
    a.wait();
    assert!(a.log().contains("no certificate for c.member.trellis"), "{}", a.log());
}

/// Sends an HTTPS request without verifying the certificate.
fn https(node: &Node, request: &str) -> (u16, String) {
    let (method, path) = request.split_once(' ').expect("a method and a path");
    let url = format!("https://{}{path}", node.admin);
    let output = std::process::Command::new("curl")
        .args(["--silent", "--insecure", "--tlsv1.3", "--request", method, "--write-out", "\n%{http_code}", &url])
        .output()
        .expect("curl is there");
    let text = String::from_utf8(output.stdout).expect("text");
    let (body, status) = text.rsplit_once('\n').expect("a status");
    (status.parse().unwrap_or(0), body.to_owned())
}

#[test]
fn a_certificate_is_changed_while_the_node_runs() {
    let authority = Authority::new();
    stdout_of(&authority.certs("node", &["a"]));
    // The new certificate is from another CA. A client that trusts only that CA can connect only after SIGHUP.
    let next = Authority::new();
    stdout_of(&next.certs("node", &["a"]));
    // The node trusts both, from concatenated files that each have a byte order mark.
    let bundle = format!("\u{feff}{}\u{feff}{}", authority.read("ca.pem"), next.read("ca.pem"));
    std::fs::write(authority.path("ca.pem"), bundle).expect("the file is written");
    let a = authority.start("a", "a", &[]);
    assert_eq!(stdout_of(&authority.ask(&a, "put k v")), "OK\n");
    assert_eq!(next.ask(&a, "get k").status.code(), Some(3));
    for file in ["a.pem", "a-key.pem"] {
        std::fs::copy(next.path(file), authority.path(file)).expect("it is copied");
    }
    a.signal("HUP");
    until("the other certificate", || next.ask(&a, "get k").status.success().then_some(()));
}

#[test]
fn client_certificate_authenticates_a_user() {
    let authority = Authority::new();
    stdout_of(&authority.certs("node", &["a"]));
    stdout_of(&authority.certs("client", &["shop"]));
    stdout_of(&authority.certs("client", &["nobody"]));
    let entry = stdout_of(&cli_with("user", &[b"shop", b"--keys", b"shop:"], b"secret\n"));
    std::fs::write(authority.path("users"), entry).expect("the file is written");
    let mut args = authority.node("a", "a", &[]);
    args.extend(["--users-file".to_owned(), authority.text("users")]);
    let a = Node::start(&args.iter().map(String::as_str).collect::<Vec<_>>());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let shop = patient_options().tls(authority.client_config(Some("shop"))).connect([&a.main]).await;
        let client = shop.expect("it is known by its certificate");
        assert!(client.set("shop:1", "x").await.is_ok() && client.set("other", "x").await.is_err());
        assert!(patient_options().tls(authority.client_config(Some("nobody"))).connect([&a.main]).await.is_err());
    });
}

#[test]
fn half_closed_connection_gets_the_full_reply() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let authority = Authority::new();
    stdout_of(&authority.certs("node", &["a"]));
    let a = authority.start("a", "a", &[]);
    // Larger than the socket buffers.
    let large = vec![b'x'; 20_000_000];
    let ca = authority.text("ca.pem");
    stdout_of(&cli_with(&a.main, &[b"put", b"large", b"-", b"--tls-ca", ca.as_bytes()], &large));
    let forward = Forward {
        epoch: 0,
        timeout_ms: 5000,
        level: Level::One,
        wire: Wire::Item,
        router: 1,
        together: false,
        retry: false,
        begun_ms: 1,
        ops: vec![(0, OpRef { key: b"large", act: OpKind::Get, value: b"" })],
    };
    let asked = frame::to_bytes(&Message::Forward { id: 1, start_by: u64::MAX / 2, forward });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let response = runtime.block_on(async {
        let way = Connector { net: Net::Os, tls: Some(authority.client_config(None)) };
        let mut stream = way.connect_by_name(&a.main, DEADLINE).await.expect("the node is there");
        let welcomed = handshake(&mut stream, &mut BytesMut::new(), (AuthMethod::None, "trellis", None), || ()).await;
        welcomed.expect("the handshake succeeds");
        stream.write_all(&asked).await.expect("the node reads");
        stream.shutdown().await.expect("the writing end closes");
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await.expect("a clean close");
        response
    });
    assert!(response.len() > large.len(), "{} bytes", response.len());
}

#[test]
fn a_certificate_that_peers_would_reject_is_refused_at_check_start_and_reload() {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
    let (ours, other) = (Authority::new(), Authority::new());
    ours.issue("a", |_| ());
    ours.issue("expired", |params| params.not_after = rcgen::date_time_ymd(2001, 1, 1));
    ours.issue("early", |params| params.not_before = rcgen::date_time_ymd(3000, 1, 1));
    ours.issue("server", |params| params.extended_key_usages = vec![ServerAuth]);
    ours.issue("client", |params| params.extended_key_usages = vec![ClientAuth]);
    other.issue("foreign", |_| ());
    let args = ours.node("a", "a", &[]);
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let node = Node::start(&args);
    for (issuer, name, reason, is_valid_without_ca) in [
        (&ours, "expired", "expired", false),
        (&ours, "early", "not valid yet", false),
        (&ours, "server", "for client authentication", true),
        (&ours, "client", "for server authentication", false),
        (&other, "foreign", "unknown issuer", true),
    ] {
        for suffix in [".pem", "-key.pem"] {
            std::fs::copy(issuer.path(&format!("{name}{suffix}")), ours.path(&format!("a{suffix}"))).expect("a copy");
        }
        let check = |args: &[&str]| crate::running::refused(&[args, &["--check-config"]].concat());
        assert_eq!(check(&args).status.code(), Some(2), "{name}");
        assert_eq!(check(&args[..5]).status.success(), is_valid_without_ca, "{name}");
        let start = crate::running::refused(&args);
        assert!(String::from_utf8_lossy(&start.stderr).contains(reason), "{start:?}");
        node.signal("HUP");
        until(reason, || node.log_so_far().contains(reason).then_some(()));
        assert_eq!(stdout_of(&ours.ask(&node, "put k v")), "OK\n");
    }
}

#[test]
fn certs_writes_a_private_key_only_together_with_its_certificate() {
    use std::os::unix::fs::MetadataExt;
    let authority = Authority::new();
    assert_eq!(authority.path("ca-key.pem").metadata().expect("a file").mode() & 0o777, 0o600);
    std::fs::write(authority.path("a.pem"), "existing").expect("the file is written");
    assert_eq!(authority.certs("node", &["a"]).status.code(), Some(1));
    assert!(authority.read("a.pem") == "existing" && !authority.path("a-key.pem").exists());
}
