//! Tests of the conversion, from the text of the input files to the text of the output.

use super::*;
use crate::formats::redis_files::tests::directory;

struct Output {
    /// The report, then each file after its name.
    text: String,
    is_serious: bool,
}

/// Converts `redis.conf`, and `sentinel.conf` if it is among the files. The result must be a valid configuration.
fn convert_files(files: &[(&str, &str)], insecure: bool) -> Result<Output, Failure> {
    let dir = directory(files);
    let path = |name| dir.path().join(name);
    let sentinel = Some(path("sentinel.conf")).filter(|path| path.exists());
    let command = ImportConfig {
        redis: path("redis.conf"),
        sentinel,
        out: path("out"),
        data_dir: None,
        advertise: None,
        insecure,
    };
    let plan = command.plan()?;
    write_all(&plan.dir, &plan.files())?;
    let mut text = plan.summary().join("\n");
    if let Err(reason) = check(&plan.dir.join(CONFIG_FILE)) {
        assert!(plan.setting("tls-cert").is_some(), "{files:?}: {reason}");
    }
    for (name, content) in plan.files() {
        text += &format!("\n{name}:{}", String::from_utf8(content).unwrap());
    }
    Ok(Output { text, is_serious: plan.is_serious() })
}

/// Each expectation is text that the output has, or lacks if it starts with `!`.
#[track_caller]
fn expect(files: &[(&str, &str)], is_serious: bool, expectations: &[&str]) {
    let Output { text, is_serious: found } = convert_files(files, false).unwrap();
    assert_eq!(found, is_serious, "{files:?}: {text}");
    for expected in expectations {
        let holds = expected.strip_prefix('!').map_or(text.contains(expected), |absent| !text.contains(absent));
        assert!(holds, "{files:?}: {expected}: {text}");
    }
}

#[track_caller]
fn expect_local(redis: &str, is_serious: bool, expectations: &[&str]) {
    expect(&[("redis.conf", &format!("bind 127.0.0.1 -::1\n{redis}"))], is_serious, expectations);
}

#[test]
fn an_absent_directive_means_the_default_of_redis() {
    let defaults = ["port = 6379", "eviction = \"noeviction\"", "data-dir =", "!max-value-size", "!password"];
    expect(&[("redis.conf", "hz 10")], false, &defaults);
}

#[test]
fn the_last_directive_wins_and_sizes_are_exact() {
    expect_local("maxmemory 1gb\nMAXMEMORY 1G", false, &["max-memory = \"1000000000\""]);
    expect_local("maxmemory 2048MB\nmaxmemory-policy Volatile-TTL", false, &["\"2gb\"", "\"volatile-ttl\""]);
    expect_local("maxmemory 1gb\nmaxmemory 0\nrequirepass a\nrequirepass ''", false, &["!max-memory", "!password"]);
}

#[test]
fn snapshots_and_the_log_both_mean_persistence() {
    expect_local("save 60 1\nsave \"\"", false, &["!data-dir ="]);
    expect_local("save \"\"\nsave 60 1\nappendfsync no", false, &["data-dir =", "fsync = \"everysec\""]);
    expect_local("save \"\"\nappendonly yes\nappendfsync always", false, &["data-dir =", "fsync = \"always\""]);
    expect_local("appendonly YES\nappendfsync no", false, &["fsync = \"os\""]);
    expect_local("save \"\"\nreplicaof 10.0.0.1 6379", false, &["data-dir =", "\nmode = \"strong\"", "!10.0.0.1"]);
    expect_local("replicaof 10.0.0.1 6379", false, &["replica-read-only = true"]);
    expect_local("replicaof 10.0.0.1 6379\nslave-read-only no", false, &["replica-read-only = false"]);
    expect_local("slaveof 10.0.0.1 6379\nreplicaof NO ONE", false, &["!\nmode ="]);
}

#[test]
fn plain_text_beyond_loopback_needs_the_flag() {
    let loopback = ["\nhost = \"127.0.0.1\"", "!\ninsecure"];
    expect(&[("redis.conf", "bind 0.0.0.0")], false, &loopback);
    for exposed in ["requirepass a", "protected-mode no", "bind 10.0.0.1\nrequirepass a"] {
        expect(&[("redis.conf", exposed)], true, &[loopback[0], loopback[1], "--insecure"]);
    }
    let convert = |text| convert_files(&[("redis.conf", text)], true).unwrap();
    let exposed = convert("bind * -::*\nrequirepass a\nreplica-announce-ip a.example");
    assert!(
        exposed.text.contains("\nhost = \"0.0.0.0\"\nadvertise = \"a.example\"\ninsecure = true")
            && !exposed.is_serious
    );
    assert!(convert("bind 127.0.0.1 10.0.0.1\nrequirepass a").text.contains("so not on 127.0.0.1"));
    assert!(!convert("bind 10.0.0.1").text.contains("insecure"), "protected mode stays in effect");
    expect_local("port 0\nunixsocket /run/r.sock", true, &["no TCP port", "unix = \"/run/r.sock\""]);
}

#[test]
fn client_certificates_are_replaced_by_a_password() {
    let tls = "port 0\ntls-port 6380\ntls-cert-file /c.pem\ntls-key-file /k.pem";
    expect_local(tls, true, &["port = 6380", "tls-cert = \"/c.pem\"", "tls-auth-clients", "password-file ="]);
    expect_local(&format!("{tls}\ntls-auth-clients no"), false, &["!password-file"]);
}

#[test]
fn the_password_of_default_never_gains_rights() {
    const HASH_OF_A: &str = "ca978112ca1bbdcafac231b39a23dc4da786eff8147c4e72b9807785afee48bb";
    expect_local(r#"requirepass "two \"words\"""#, false, &["password:two \"words\"\n", "cluster.key:"]);
    expect_local("user default on >a ~* &* +@all\nrequirepass b", false, &["password:a\n"]);
    expect_local(&format!("requirepass a\nuser default on #{HASH_OF_A} ~* &* +@all"), false, &["password:a\n"]);
    expect_local("user default off\nrequirepass a", false, &["password:", "!password:a\n"]);
    let with_acl_file = [("redis.conf", "bind ::1\naclfile a.acl\nrequirepass a"), ("a.acl", "")];
    expect(&with_acl_file, false, &["redis.conf:2: user default", "ignore requirepass", "password:a\n"]);
    for lost in [
        &format!("user default on #{HASH_OF_A} ~* &* +@all"),
        "requirepass a\nuser default on >a ~* &* +@all -flushall",
        "user default on nopass ~* &* +@read",
        "user default on >a ~* &* db=1 +@all",
        r#"requirepass "a\n""#,
    ] {
        expect_local(lost, true, &["random password", "password:", "!password:a\n"]);
    }
}

#[test]
fn users_are_written_with_hashes_or_reported() {
    expect_local("user a on \">my secret\" ~a* +get", false, &["users.acl:user a on sanitize-payload #", "!secret"]);
    expect_local(
        "acl-pubsub-default allchannels\nuser a\nuser b resetchannels",
        false,
        &["&* -@all\nuser b off sanitize-payload resetchannels -@all"],
    );
    let files = [("redis.conf", "aclfile a.acl"), ("a.acl", "user a on db=1\nuser b on alldbs")];
    expect(&files, true, &["a.acl:1: user a: rule 'db=1'", "users.acl:user b on"]);
}

#[test]
fn a_sentinel_gives_its_port_names_and_login() {
    let with = |sentinel| [("redis.conf", "bind 127.0.0.1\nrequirepass a"), ("sentinel.conf", sentinel)];
    let open =
        ["\nmode = \"strong\"", "sentinel-port = 26379", "sentinel-name = [\"Shop\"]", "sentinel-auth = \"none\""];
    expect(&with("SENTINEL monitor Shop h 6379 2\nsentinel auth-pass Shop a\nsentinel myid 1"), false, &open);
    expect(&with("port 5\nrequirepass a\nsentinel monitor m h 1 2"), false, &["sentinel-port = 5", "!sentinel-auth"]);
    expect(&with("requirepass b\nsentinel monitor m h 1 2"), true, &["no password or users of its own"]);
    expect(&with("sentinel monitor m h 1 2\nsentinel monitor n h 2 2"), true, &["sentinel.conf:2", "the same keys"]);
}

#[test]
fn tuning_does_not_hide_what_matters() {
    expect_local(
        "hz 50\nhz 10\ntcp-backlog 9\nmasterauth hunter2",
        false,
        &["Ignored 1 ", "tcp-backlog", "!hz", "!hunter2"],
    );
    expect_local("rename-command CONFIG hunter2", true, &["redis.conf:2: rename-command CONFIG", "!hunter2"]);
    expect_local("requirepas hunter2", true, &["requirepas: unknown directive", "!hunter2"]);
}

#[test]
fn text_stays_text_in_the_configuration() {
    let output = convert_files(&[("redis.conf", r#"unixsocket "/a\"\ninsecure = true\x1b""#)], false).unwrap();
    let table: toml::Table = output.text.split_once("trellis.toml:").unwrap().1.parse().unwrap();
    assert_eq!((table["unix"].as_str(), table.get("insecure")), (Some("/a\"\ninsecure = true\x1b"), None));
}

#[test]
fn values_that_redis_refuses_are_errors() {
    for (text, reason) in [
        ("port 6379 # main", "redis.conf:1: port: expected one value"),
        ("# port 1", "has no directives"),
        ("port 70000", "from 0 to 65535"),
        ("maxmemory 1.000mb", "a whole number of bytes"),
        ("maxmemory-policy lru", "expected one of noeviction"),
        ("save 60", "pairs of seconds"),
        ("bind cache.example", "not an IP address"),
        ("aclfile a\nuser b", "both an ACL file"),
        ("sentinel monitor m h 1 2", "give redis.conf first"),
    ] {
        let error = convert_files(&[("redis.conf", text)], false).err().unwrap().to_string();
        assert!(error.contains(reason), "{error}");
    }
}
