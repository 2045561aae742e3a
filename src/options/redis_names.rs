//! Names the setting to use in place of one of `redis-server`.

/// Settings of Redis, and what Trellis has instead.
const EQUIVALENTS: [(&[&str], &str); 26] = [
    (&["requirepass"], "--password-file, with the password in a file"),
    (&["masterauth", "masteruser", "primaryauth"], "--cluster-key-file; members also accept a common --password-file"),
    (&["aclfile", "user"], "--users-file"),
    (&["bind"], "--host"),
    (&["protected-mode"], "--insecure, to accept plain text from other machines"),
    (&["maxmemory"], "--max-memory"),
    (&["maxmemory-policy"], "--eviction"),
    (&["maxclients"], "--max-connections"),
    (&["timeout"], "--client-timeout"),
    (&["proto-max-bulk-len"], "--max-value-size"),
    (
        &["dir", "dbfilename", "appendonly", "appendfilename", "appenddirname", "save"],
        "--data-dir, which enables persistence",
    ),
    (&["lua-time-limit", "busy-reply-threshold"], "--script-time-limit, after which a script is stopped"),
    (&["appendfsync"], "--fsync"),
    (&["unixsocket"], "--unix"),
    (&["replicaof", "slaveof", "cluster-enabled", "cluster-config-file"], "seeds: trellis PORT HOST:PORT"),
    (&["sentinel"], "--sentinel-port and --sentinel-name"),
    (&["cluster-node-timeout"], "--failure-timeout"),
    (&["cluster-announce-ip", "cluster-announce-port", "replica-announce-ip", "replica-announce-port"], "--advertise"),
    (&["min-replicas-to-write"], "--consistency quorum"),
    (&["tls-cert-file", "tls-port"], "--tls-cert, which enables TLS on the main port"),
    (&["tls-protocols"], "--tls-min-version"),
    (&["tls-key-file"], "--tls-key"),
    (&["tls-ca-cert-file", "tls-ca-cert-dir"], "--tls-ca"),
    (&["loglevel", "logfile"], "RUST_LOG for levels; logs go to standard error"),
    (&["daemonize", "pidfile", "supervised"], "a service manager; a node runs in the foreground"),
    (&["slowlog-log-slower-than", "slowlog-max-len"], "CONFIG SET"),
];

/// Returns advice if the first argument names a configuration file, as it does for `redis-server`.
pub(super) fn file_advice(argument: &str) -> Option<&'static str> {
    match argument.rsplit_once('.')?.1 {
        "conf" => Some(
            "trellis does not read the files of Redis. Convert them with `trellis init DIR HOST... --from FILE` for a \
             cluster, or with `trellis-cli import-config FILE --out DIR` for one node",
        ),
        "toml" => Some("the first argument is the port; name a configuration file with --config"),
        _ => None,
    }
}

/// Returns advice if `name`, with or without its dashes, is a setting of `redis-server`.
pub(super) fn advice(name: &str) -> Option<String> {
    let name = name.trim_start_matches('-').split('=').next()?;
    let (_, equivalent) = EQUIVALENTS.iter().find(|(names, _)| names.contains(&name))?;
    Some(format!("`{name}` is a setting of redis-server; use {equivalent}"))
}
