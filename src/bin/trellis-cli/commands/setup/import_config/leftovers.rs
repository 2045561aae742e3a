//! Sorts the directives that have no setting by how much their absence matters.

use trellis::base::glob;

use super::plan::Plan;
use super::plan::Severity::{self, Notice, Serious};
use crate::formats::redis_files::Directive;

/// Directives that need no report: patterns for the defaults that configuration files commonly spell out.
const DEFAULTS: &str = "acllog-max-len 128,activerehashing yes,always-show-logo no,aof-load-truncated yes,\
    aof-rewrite-incremental-fsync yes,aof-timestamp-enabled no,aof-use-rdb-preamble yes,appenddirname appendonlydir,\
    appendfilename appendonly.aof,array-slice-size 4096,array-sparse-kmax 10,array-sparse-kmin 5,\
    auto-aof-rewrite-min-size 64mb,auto-aof-rewrite-percentage 100,client-output-buffer-limit normal 0 0 0,\
    client-output-buffer-limit pubsub 32mb 8mb 60,client-output-buffer-limit replica 256mb 64mb 60,\
    commandlog-*-larger-than 1048576,commandlog-*-max-len 128,commandlog-execution-slower-than 10000,daemonize no,\
    dbfilename dump.rdb,disable-thp yes,dual-channel-replication-enabled no,dynamic-hz yes,enable-* no,\
    hash-max-*-entries 512,hash-max-*-value 64,hide-user-data-from-log yes,hll-sparse-max-bytes 3000,hz 10,\
    jemalloc-bg-thread yes,latency-monitor-threshold 0,lazyfree-* no,list-compress-depth 0,list-max-*-size -2,\
    locale-collate ,logfile ,loglevel notice,no-appendfsync-on-rewrite no,oom-score-adj no,\
    oom-score-adj-values 0 200 800,proc-title-template {title} {listen-addr} {server-mode},rdb-del-sync-files no,\
    rdb-save-incremental-fsync yes,rdb-version-check strict,rdbchecksum yes,rdbcompression yes,\
    repl-disable-tcp-nodelay no,repl-diskless-load disabled,repl-diskless-sync yes,repl-diskless-sync-delay 5,\
    repl-diskless-sync-max-replicas 0,replica-lazy-flush no,replica-priority 100,replica-read-only yes,\
    replica-serve-stale-data yes,set-max-intset-entries 512,set-max-listpack-entries 128,set-max-listpack-value 64,\
    set-proc-title yes,slowlog-log-slower-than 10000,slowlog-max-len 128,stop-writes-on-bgsave-error yes,\
    stream-node-max-bytes 4096,stream-node-max-entries 100,tcp-backlog 511,tcp-keepalive 300,zset-max-*-entries 128,\
    zset-max-*-value 64,*announce-* 0,*announce-* ,syslog-enabled no";

/// Patterns of names, and what to tell the operator. The first match decides.
const DIFFERENCES: [(&str, Severity, &str); 12] = [
    ("rename-command", Serious, "the command keeps its name. Deny it to named users with a rule such as -flushall"),
    ("include", Notice, "the pattern matches no file"),
    (
        "loadmodule",
        Notice,
        "JSON, Bloom filters and search are built in; the commands and keys of other modules are not supported",
    ),
    (
        "*.* search-* ts-* bf-* cf-* vset-*",
        Notice,
        "modules have no settings, and only JSON, Bloom filters and search are built in",
    ),
    ("rdma-*", Notice, "RDMA is not supported"),
    ("tls-key-file-pass", Notice, "the private key must not be encrypted"),
    ("tls-auth-clients-user", Notice, "only a certificate from `trellis-cli certs client` names a user"),
    ("enable-*", Notice, "ACL rules alone decide who may run a command"),
    ("logfile syslog-enabled", Notice, "a node logs to standard error"),
    ("slowlog-log-slower-than slowlog-max-len commandlog-*", Notice, "CONFIG SET changes the slow log at run time"),
    ("*announce-*port *announce-hostname sentinel?announce-ip", Notice, "set `advertise = \"HOST:PORT\"` instead"),
    ("sentinel?*-script", Notice, "no script runs at a failover. Subscribe to +switch-master instead"),
];

/// Patterns of the names that concern only Redis's own data structures, files, replication or process.
const TUNING: &str = "acllog-max-len active* always-show-logo aof[-_]* appenddirname appendfilename array-* auto-aof-* \
    *[-_]cpulist bind-source-addr client-*-limit cluster-* crash-* daemonize dbfilename disable-thp dual-channel-* \
    dynamic-hz extended-redis-compatibility gopher-enabled hash-* hide-user-data-from-log hll-* hz ignore-warnings \
    import-mode io-threads-* jemalloc-* key-* latency-* lazyfree-* lfu-* list-* locale-collate log-* loglevel \
    lookahead lua-* masterauth masteruser max-new-* maxmemory-clients maxmemory-eviction-tenacity maxmemory-samples \
    min-*-max-lag mptcp no-appendfsync-on-rewrite oom-* pidfile prefetch-* primaryauth primaryuser proc-title-template \
    propagation-error-behavior rdb* repl-* replica-* sanitize-dump-payload sentinel?* set-* shutdown-* slave-* slot-* \
    slowlog-* socket-mark-id stop-writes-on-bgsave-error stream-* supervised syslog-* tcp-* tls-* \
    tracking-table-max-keys use-exit-on-panic watchdog-period zset-*";

/// Directives that add up, unlike those of which the last one is in effect.
const REPEATABLE: &str = "rename-command loadmodule include client-output-buffer-limit sentinel?*";

fn matches(patterns: &str, separator: char, text: &str) -> bool {
    patterns.split(separator).any(|pattern| glob::matches(pattern.as_bytes(), text.as_bytes()))
}

pub(super) fn report(directives: Vec<Directive>, plan: &mut Plan) {
    for (index, directive) in directives.iter().enumerate() {
        let name = &directive.name;
        let words = directive.words();
        if !matches(REPEATABLE, ' ', name) && directives[index + 1..].iter().any(|later| later.name == *name) {
            continue;
        }

        if matches(DEFAULTS, ',', &format!("{name} {}", words.join(" "))) {
            plan.defaults += 1;
        } else if let Some((_, severity, text)) = DIFFERENCES.iter().find(|(names, ..)| matches(names, ' ', name)) {
            // Other values may be secret, such as the new name of a command.
            let is_public = ["rename-command", "loadmodule", "include"].contains(&name.as_str());
            let shown = directive.args.first().filter(|_| is_public).map(|arg| String::from_utf8_lossy(arg));
            let subject = format!("{}: {name} {}", directive.place, shown.unwrap_or_default());
            // A copy of the main file may have left the password behind.
            let severity = if name == "include" && plan.is_for_cluster { Serious } else { *severity };
            plan.report(severity, subject.trim_end(), text);
        } else if !matches(TUNING, ' ', name) {
            plan.report_at(
                Serious,
                directive,
                "unknown directive. Correct its name, or remove it if it does not matter",
            );
        } else if !plan.tuning.contains(name) {
            plan.tuning.push(name.clone());
        }
    }
}
