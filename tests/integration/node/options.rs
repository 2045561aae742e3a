//! Option handling of `trellis`. Invalid settings give exit code 2, one line on standard error and no standard output.

use std::process::{Command, Output};

/// Runs the node, expects a usage error and returns the message.
fn refusal(args: &[&str], env: &[(&str, &str)]) -> String {
    ended(args, env, 2)
}

/// Runs the node, expects exit code `code` and returns its standard error.
fn ended(args: &[&str], env: &[(&str, &str)], code: i32) -> String {
    let output = run(args, env, code);
    assert!(output.stdout.is_empty(), "standard output belongs to the ready line");
    String::from_utf8(output.stderr).expect("messages are UTF-8")
}

fn run(args: &[&str], env: &[(&str, &str)], code: i32) -> Output {
    let mut command = Command::new(assert_cmd::cargo::cargo_bin!("trellis"));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("TRELLIS_")) {
        command.env_remove(name);
    }
    let output = command.env_remove("RUST_LOG").args(args).envs(env.iter().copied()).output().expect("the node runs");
    assert_eq!(output.status.code(), Some(code), "{args:?} {env:?}");
    output
}

#[test]
fn a_missing_port_is_a_usage_error() {
    assert_eq!(refusal(&["--node-id", "a"], &[]), "trellis: a port is needed: trellis <port> [seed ...]\n");
    let bare = refusal(&[], &[]);
    assert!(bare.contains("  trellis dev ") && bare.contains("  trellis <port> [seed ...] "), "{bare}");
}

#[test]
fn a_bad_value_is_named_in_one_line() {
    assert_eq!(refusal(&["5000", "--max-memory", "lots"], &[]).lines().count(), 1);
    assert!(
        refusal(&["5000", "--max-memory", "1"], &[]).starts_with("trellis: max-memory (1 bytes) is less than 1mb ")
    );
    let range = "trellis: max-value-size: 1 is not within 65536 to 536870912\n";
    assert_eq!(refusal(&["5000", "--max-value-size", "1"], &[]), range);
    assert_eq!(
        refusal(&["5000", "--tls-cert", "x"], &[]),
        "trellis: tls-key is needed as well: tls-cert and tls-key must be set together, and tls-ca requires both\n"
    );
    let message = refusal(&["5000", "--host", "0.0.0.0"], &[]);
    assert!(message.contains("needs advertise"), "{message}");
    let plain =
        "trellis: 10.0.0.1 is not a loopback address: it needs tls-cert and tls-key, or `insecure` for plain text\n";
    assert_eq!(refusal(&["5000", "--host", "10.0.0.1"], &[]), plain);
}

#[test]
fn an_unknown_option_is_a_usage_error() {
    assert!(refusal(&["5000", "--wieght", "2"], &[]).contains("--weight"), "the nearest option is named");
}

#[test]
fn precedence_is_flags_then_environment_then_file() {
    let dir = tempfile::tempdir().expect("a directory for the file");
    let path = dir.path().join("trellis.toml");
    std::fs::write(&path, "port = 5000\nthreads = 0\nweight = 2000").expect("the file is written");
    let config = path.to_str().expect("a UTF-8 path");
    // `threads` is validated before `weight`, so an error about `weight` shows that the valid `threads` took
    // precedence.
    assert!(refusal(&["--config", config], &[]).contains("threads: 0 "));
    assert!(refusal(&[], &[("TRELLIS_CONFIG", config), ("TRELLIS_THREADS", "1")]).contains("weight: 2000 "));
    assert!(refusal(&["--config", config, "--threads", "1"], &[("TRELLIS_THREADS", "0")]).contains("weight: 2000 "));
    let message = refusal(&["--config", config], &[("TRELLIS_THREADS", "1"), ("TRELLIS_WEIGHT", "3000")]);
    assert!(message.contains("weight: 3000 "), "{message}");
}

#[test]
fn unknown_variable_is_reported() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("bound").port().to_string();
    let said = ended(&[&port], &[("TRELLIS_MAXMEMORY", "1gb"), ("TRELLIS_ADMIN_PORT", "0")], 1);
    let line = said.lines().find(|line| line.contains("WARN") && line.contains("TRELLIS_MAXMEMORY"));
    assert!(line.is_some_and(|line| !line.contains("TRELLIS_ADMIN_PORT")), "{said}");
}

#[test]
fn seeds_in_the_environment_are_separated_by_commas() {
    let message = refusal(&["5000"], &[("TRELLIS_SEEDS", "a:1,b")]);
    assert_eq!(message, "trellis: seed: `b` is not host:port\n");
}

#[test]
fn invalid_log_filter_is_rejected() {
    assert!(refusal(&["5000"], &[("RUST_LOG", "trellis=loud")]).starts_with("trellis: RUST_LOG: "));
}

#[test]
fn an_unreadable_file_is_refused() {
    assert!(refusal(&["5000", "--config", "/does/not/exist"], &[]).contains("/does/not/exist"));
}

#[test]
fn settings_are_checked_without_a_start() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_str().expect("a UTF-8 path").to_owned();
    let write = |name: &str, text: &str| {
        std::fs::write(path(name), text).expect("the file is written");
        path(name)
    };
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let port = taken.local_addr().expect("bound").port().to_string();
    let (data, password) = (path("data"), write("password", "secret"));
    let good = [&port, "--data-dir", &data, "--password-file", &password, "--check-config"];
    let output = run(&good, &[], 0);
    assert_eq!(
        (output.stdout.as_slice(), output.stderr.as_slice()),
        (&b"trellis: the settings are good\n"[..], &b""[..])
    );
    assert!(!std::path::Path::new(&data).exists(), "the data directory is not touched");

    let short = write("key", "short");
    assert!(refusal(&["5000", "--check-config", "--cluster-key-file", &short], &[]).contains("cluster-key-file: "));
    let tls = ["--tls-cert", &short, "--tls-key", &short];
    let message = refusal(&[&["5000", "--check-config"], &tls[..]].concat(), &[]);
    assert_eq!(message, "trellis: tls-cert: no certificate in PEM\n");
}
