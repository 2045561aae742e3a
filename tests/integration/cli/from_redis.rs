//! `trellis init --from` and `--update`, and the mistakes of an operator who comes from Redis.

use std::fs;
use std::path::Path;

use crate::running::{Node, command, program, refused, until};

const REDIS: &str = "port 6390\nrequirepass \"old secret\"\nuser shop on >word ~shop:* +@all\n\
                     maxmemory-policy volatile-lru\nnotify-keyspace-events Ex\n";
const SENTINEL: &str = "port 26390\nsentinel monitor orders 10.0.0.9 6390 2\n";

/// Returns the exit code and all output.
fn run(root: &Path, line: &str) -> (i32, String) {
    let mut cli = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
    let output = cli.current_dir(root).env("TRELLIS_CONFIG", root.join("node.toml")).args(line.split(' ')).output();
    let output = output.expect("the program runs");
    (output.status.code().unwrap_or(-1), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn folder(files: &[(&str, &str)]) -> tempfile::TempDir {
    let root = tempfile::tempdir().expect("a folder");
    for (name, text) in files {
        fs::write(root.path().join(name), text).expect("the file is written");
    }
    root
}

fn read(root: &Path, name: &str) -> String {
    fs::read_to_string(root.join(name)).expect("the file exists")
}

/// Checks that a node accepts the host's settings, and returns them.
fn settings(root: &Path, host: &str) -> String {
    let file = root.join(host).join("trellis.toml");
    let output = refused(&["--config", &file.to_string_lossy(), "--check-config"]);
    assert!(output.status.success(), "{output:?}");
    read(root, &format!("{host}/trellis.toml"))
}

#[test]
fn a_cluster_keeps_the_ports_names_logins_and_policies_of_redis() {
    let root = folder(&[("redis.conf", REDIS), ("sentinel.conf", SENTINEL)]);
    let root = root.path();
    let (code, output) = run(root, "init c 10.0.0.1 10.0.0.2 --from sentinel.conf --from redis.conf --insecure");
    assert!(code == 0 && output.contains("accepts clients without TLS.") && !output.contains("old secret"), "{output}");
    let found = settings(root, "c/10.0.0.2");
    for line in [
        "port = 6390",
        r#"seeds = ["10.0.0.1:6390", "10.0.0.2:6390"]"#,
        r#"mode = "strong""#,
        "sentinel-port = 26390",
        r#"sentinel-name = ["orders"]"#,
        r#"sentinel-auth = "none""#,
        r#"eviction = "volatile-lru""#,
        r#"notify-keyspace-events = "Ex""#,
        "insecure = true",
        r#"tls-ca = "ca.pem""#,
    ] {
        assert!(found.lines().any(|it| it == line), "{line}: {found}");
    }
    assert_eq!(read(root, "c/10.0.0.1/password"), "old secret\n");
    assert!(read(root, "c/users.acl").starts_with("user shop on "));
    assert_eq!(run(root, "init c 10.0.0.3 --from redis.conf").0, 2);
    assert_eq!(run(root, "init d 10.0.0.3 --from sentinel.conf").0, 2);
}

#[test]
fn only_insecure_admits_clients_without_tls_or_a_password() {
    let root =
        folder(&[("open.conf", "protected-mode no\n"), ("tls.conf", "port 0\ntls-port 6380\ntls-auth-clients no\n")]);
    let root = root.path();
    let (_, output) = run(root, "init a 10.0.0.1 --from open.conf");
    assert!(output.contains("clients now need TLS") && output.contains("clients now need a password"), "{output}");
    assert!(!settings(root, "a/10.0.0.1").contains("insecure") && read(root, "a/password").len() > 32);

    assert!(run(root, "init b 10.0.0.1 --from open.conf --insecure").1.contains("without TLS or a password"));
    assert!(!settings(root, "b/10.0.0.1").contains("password") && !root.join("b/password").exists());

    run(root, "init c 10.0.0.1 --from tls.conf");
    assert!(settings(root, "c/10.0.0.1").contains("tls-min-version = \"1.2\""));
}

#[test]
fn a_copy_of_the_files_loses_no_password_silently() {
    let root = folder(&[
        ("local.conf", "bind 127.0.0.1\n"),
        ("pattern.conf", "include /missing/*.conf\n"),
        ("named.conf", "bind redis1.invalid\nport 5001\ninclude /missing/secret.conf\n"),
        ("secret.conf", "requirepass word\n"),
        ("sentinel.conf", "port 5000\nsentinel monitor orders 10.0.0.9 5001 2\n"),
    ]);
    let root = root.path();
    assert_eq!(run(root, "init a 10.0.0.1 --from local.conf --insecure").0, 0);
    assert!(settings(root, "a/10.0.0.1").contains("password-file"));
    assert_eq!(run(root, "init b 10.0.0.1 --from pattern.conf --insecure").0, 1);
    let (code, output) = run(root, "init c 10.0.0.1 --from named.conf --from sentinel.conf --sentinel --insecure");
    assert!(code == 0 && output.contains("--source-password-file c/password"), "{output}");
    assert!(settings(root, "c/10.0.0.1").contains("sentinel-port = 5000") && read(root, "c/password") == "word\n");

    fs::write(root.join("c/cluster.toml"), format!("maxmemory = 1\n{}", read(root, "c/cluster.toml"))).expect("a file");
    assert!(run(root, "init c 10.0.0.1 --update").1.contains("no node could start"));
    assert!(!settings(root, "c/10.0.0.1").contains("maxmemory"));
}

#[test]
fn update_rewrites_outdated_settings_and_no_secret() {
    let root = folder(&[]);
    let root = root.path();
    assert_eq!(run(root, "init c 10.0.0.1 10.0.0.2").0, 0);
    let secrets = || ["password", "cluster.key", "node-key.pem"].map(|name| read(root, &format!("c/10.0.0.2/{name}")));
    let (before, own) = (secrets(), format!("zone = \"b\"\n{}", read(root, "c/10.0.0.2/trellis.toml")));
    fs::write(root.join("c/10.0.0.2/trellis.toml"), own).expect("the file is written");
    assert!(run(root, "init c 10.0.0.1").1.contains("nothing was changed"));

    let edited = format!("max-memory = \"2gb\"\n{}", read(root, "c/cluster.toml"));
    fs::write(root.join("c/cluster.toml"), edited).expect("the file is written");
    let (code, output) = run(root, "init c 10.0.0.1");
    assert!(code == 1 && output.contains("10.0.0.1, 10.0.0.2 differ"), "{output}");
    assert!(!settings(root, "c/10.0.0.2").contains("2gb"));
    assert_eq!(run(root, "init c 10.0.0.1 --update").1.matches("install.sh --update").count(), 2);
    let updated = settings(root, "c/10.0.0.2");
    assert!(updated.contains("2gb") && updated.contains("zone") && secrets() == before, "{updated}");
}

#[test]
fn mistakes_are_named() {
    let root = folder(&[]);
    for line in ["init 10.0.0.1 10.0.0.2", "init a.example.com b.example.com", "init cache1 cache2"] {
        assert!(run(root.path(), line).1.contains("looks like a host"), "{line}");
    }
    assert_eq!(fs::read_dir(root.path()).expect("the folder exists").count(), 0);
    for (file, advice) in [("/etc/redis/redis.conf", "--from"), ("trellis.toml", "--config")] {
        let output = refused(&[file]);
        assert!(String::from_utf8_lossy(&output.stderr).contains(advice), "{output:?}");
    }
}

#[test]
fn the_cli_finds_the_installed_node_and_its_password() {
    let root = folder(&[("password", "a long password\n")]);
    let node = Node::start(&["0", "--password-file", &root.path().join("password").to_string_lossy()]);
    let port = node.main.rsplit(':').next().expect("a port");
    let settings = format!("port = {port}\nhost = \"0.0.0.0\"\npassword-file = \"password\"\n");
    fs::write(root.path().join("node.toml"), settings).expect("the file is written");
    assert_eq!(run(root.path(), "health"), (0, "ready\n".into()));
    // The password is not sent to an address that the user names.
    assert!(run(root.path(), &format!("{} health", node.main)).1.contains("NOAUTH"));
}

#[test]
fn a_first_node_without_the_mode_of_the_others_lists_that_problem() {
    let root = folder(&[]);
    let dir = |name: &str| root.path().join(name).to_string_lossy().into_owned();
    let first = Node::start(&["0", "--data-dir", &dir("a")]);
    let _second = Node::start(&["0", &first.main, "--data-dir", &dir("b"), "--mode", "strong", "--node-id", "b"]);
    let problems = || first.json("/v1/status")["problems"].to_string();
    until("the problem", || problems().contains("`b` has --mode strong").then_some(()));
}

#[test]
fn commandstats_count_the_calls_of_scripts() {
    let node = Node::start(&["0"]);
    let script = r#"EVAL "redis.call('incr', 'n') redis.call('get', 'n') return redis.call('INCR', 'n')" 0"#;
    assert_eq!([command(&node, script), command(&node, "INCR n")], [":2", ":3"]);
    let statistics = command(&node, "INFO commandstats");
    assert!(
        statistics.contains("cmdstat_incr:calls=3,") && statistics.contains("cmdstat_get:calls=1,"),
        "{statistics}"
    );
    command(&node, "CONFIG RESETSTAT");
    assert!(!command(&node, "INFO commandstats").contains("cmdstat_incr"));
}
