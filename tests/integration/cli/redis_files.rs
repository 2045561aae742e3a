//! `import-config`, `users import` and the users in `migrate`, with real processes.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Output;

use tempfile::TempDir;

use crate::running::cli::{cli, expect, stdout_of};
use crate::running::{Client, Node, command, program};

/// The SHA-256 of `secret`.
const HASH: &str = "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b";

struct Files(TempDir);

impl Files {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn write(&self, name: &str, text: &str) -> String {
        fs::write(self.path(name), text).unwrap();
        self.path(name)
    }

    fn import_config(&self) -> Output {
        let mut cli = program(assert_cmd::cargo::cargo_bin!("trellis-cli"));
        cli.current_dir(&self.0).args(["import-config", "redis.conf", "--out", "out"]).output().unwrap()
    }
}

#[track_caller]
fn expect_error(output: &Output, code: i32, reason: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && stderr.contains(reason), "{:?}: {stderr}", output.status);
}

#[test]
fn a_node_runs_on_an_imported_configuration_with_its_users() {
    let files = Files::new();
    let text = "bind 127.0.0.1\r\nMAXMEMORY 2GB\r\nrequirepass \"two words\"\r\nuser shop on >secret ~shop:* +@all\r\n";
    files.write("redis.conf", text);
    assert!(stdout_of(&files.import_config()).contains("users import"));
    for secret in ["out/password", "out/cluster.key", "out/users.acl"] {
        assert_eq!(fs::metadata(files.path(secret)).unwrap().permissions().mode() & 0o777, 0o600, "{secret}");
    }
    let node = Node::start(&["0", "--config", &files.path("out/trellis.toml")]);
    let import = format!("--password-file {} users import {}", files.path("out/password"), files.path("out/users.acl"));
    expect(&cli(&node.main, &import), 0, "users imported: 1\n", "");
    let replies = Client::of(&node.main).pipeline(&["GET a", "AUTH shop secret", "GET a", "CONFIG GET maxmemory"]);
    assert!(replies[0].starts_with("-NOAUTH") && replies[2].starts_with("-NOPERM"), "{replies:?}");
    assert_eq!(replies[3], "[maxmemory 2147483648]");
}

#[test]
fn import_config_never_overwrites_and_reports_lost_restrictions() {
    let files = Files::new();
    files.write("redis.conf", "bind ::1\nrequirepass new\nrename-command \"FLUSH\\x1bALL\" \"\"\nmaxmemory 1000\n");
    fs::create_dir(files.path("out")).unwrap();
    let password = files.write("out/password", "old");
    expect_error(&files.import_config(), 2, "nothing was written");
    assert_eq!(fs::read_to_string(&password).unwrap(), "old");
    assert_eq!(fs::read_dir(files.path("out")).unwrap().count(), 1);

    fs::remove_file(password).unwrap();
    let output = files.import_config();
    let report = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(report.contains(r"redis.conf:3: rename-command FLUSH\x1bALL"), "{report}");
    assert!(report.contains("before a node can start: max-memory"), "{report}");
}

#[test]
fn users_are_imported_all_or_none() {
    let (files, node) = (Files::new(), Node::start(&["0"]));
    let import = |text: &str, flag| cli(&node.main, &format!("users import {} {flag}", files.write("users.acl", text)));
    let reader = format!("user reader on #{HASH} %R~* resetchannels alldbs -@all +@read\n");
    expect_error(&import(&format!("{reader}user b on db=1 +@all"), ""), 1, "users.acl:2: user b: rule 'db=1'");
    let with_default = format!("{reader}user default off\n");
    expect_error(&import(&with_default, ""), 1, "--password-file, or give --ignore-default");
    assert_eq!(command(&node, "ACL USERS"), "[default]");

    expect_error(&import(&with_default, "--ignore-default"), 0, "warning: Redis restricts the user `default`");
    let mut client = Client::of(&node.main);
    assert_eq!(client.pipeline(&["AUTH reader secret", "EXISTS a"]), ["+OK", ":0"]);
    assert!(client.ask("SET a 1").starts_with("-NOPERM"));

    let narrower = "user default on nopass ~* &* alldbs +@all\nuser reader on >secret ~* +get";
    expect(&import(narrower, ""), 0, "users imported: 1, replacing reader\n", "");
    assert!(client.ask("EXISTS a").starts_with("-NOPERM"), "the earlier rules are gone");
}

#[test]
fn migrate_copies_users_and_names_those_left_behind() {
    let (source, target) = (Node::start(&["0"]), Node::start(&["0"]));
    for (node, rules) in [(&source, "app on >secret ~app:* +get"), (&source, "taken +get"), (&target, "taken +set")] {
        assert_eq!(command(node, &format!("ACL SETUSER {rules}")), "+OK");
    }
    expect_error(&cli(&target.main, &format!("migrate {} --no-users", source.main)), 0, "0 failed");
    assert_eq!(command(&target, "ACL USERS"), "[default taken]");

    assert_eq!(command(&target, "ACL SETUSER loader on >secret ~* +@all -@admin"), "+OK");
    let as_loader = format!("--user loader -a secret migrate {}", source.main);
    expect_error(&cli(&target.main, &as_loader), 1, "user app: ");

    expect_error(&cli(&target.main, &format!("migrate {}", source.main)), 0, "warning: user taken keeps its rules");
    assert_eq!(command(&target, "ACL GETUSER app"), command(&source, "ACL GETUSER app"));
    assert!(command(&target, "ACL GETUSER taken").contains("+set"));
}

#[test]
fn a_date_without_separators_is_refused_as_a_time() {
    let node = Node::start(&["0"]);
    stdout_of(&cli(&node.main, "route put r --channel c"));
    for (line, code) in [
        ("job put c --route r --at 20300131", 2),
        ("job put c --route r --at 203001310900", 1),
        ("job list c --from 20300131", 2),
        ("job list c --to 20300131090000", 1),
    ] {
        expect_error(&cli(&node.main, line), code, "2030-01-31T09:00:00Z");
    }
    assert_eq!(node.http("GET", "/v1/jobs/c?from=20300131").0, 400);
}
