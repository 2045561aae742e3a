"""Every check that is a script, by subject. script.py explains the fields.

A test is named SUBJECT-NAME-TIER, and `pytest -k` matches any part of that.
"""

from functools import partial

from runner.script import COUNT, Script

quick = partial(Script, "quick", confined=True)
full = partial(Script, "full")
full_alone = partial(Script, "full", exclusive=True)
soak = partial(Script, "soak", minutes=40, exclusive=True)

SEED = "--seed $TRELLIS_SEED"
NODE = "node $IOREDIS"
HOSTS = "root ip"
# One server for each generation of the RDB format.
ALL_SERVERS = "REDIS_SERVERS=redis-server:$REDIS_6:$REDIS_SERVER:$REDIS_8:$VALKEY"

SUBJECTS = {}

SUBJECTS["clients"] = [
    quick("redis_py", "clients/check_redis_py.py"),
    quick("handshakes", "clients/check_handshakes.py"),
    quick("tools", "clients/check_tools.py", "redis-cli $REDIS_SERVER"),
    quick("grpc", "clients/check_grpc.py"),
    full("http", "clients/check_http.py", "schemathesis", minutes=15),
    full("cluster", "clients/check_cluster_clients.py", f"redis-server {NODE}"),
    full("cluster_totals", "clients/check_cluster_totals.py", NODE),
    full_alone("control", "clients/check_control.py", "redis-server"),
    full("pubsub", "clients/check_pubsub.py", NODE),
    full_alone("libraries", "clients/check_libraries.py", "php cc cargo"),
    full_alone("workload", f"clients/workload.py --client all --short {SEED}", NODE, evidence=rf"^all +{COUNT} +0$"),
]

SUBJECTS["memcached"] = [
    quick("clients", "clients/check_memcached.py", "memccapable"),
    quick("meta", "clients/check_meta_memcache.py"),
]

SUBJECTS["sentinel"] = [
    quick("redis_py", "clients/check_sentinel.py redis-py --only plain", confined=False, exclusive=True),
    full_alone("all_clients", "clients/check_sentinel.py", f"celery sidekiq {NODE}"),
    full("gitea", "applications/gitea.py", "$GITEA"),
]

SUBJECTS["transactions"] = [
    quick("isolation", "clients/check_isolation.py"),
    full("replies", "clients/check_transactions.py", "redis-server"),
]

SUBJECTS["security"] = [
    quick("history", "clients/check_history.py"),
    full("passwords", "clients/check_security.py", "redis-cli redis-server"),
]

SUBJECTS["jobs"] = [
    quick("webhooks", "clients/check_webhooks.py"),
    full("restart", "experiments/jobs.py --parts restart --jobs 2000 --seconds 10 --lead 5"),
    soak("delivery", "experiments/jobs.py"),
]

SUBJECTS["modules"] = [
    full("json_bloom", "clients/check_json_bloom.py", NODE),
    full("bloom_failover", "experiments/bloom.py --items 200000"),
    full("semantic_cache", "applications/semantic_cache.py"),
    soak("bloom_failover", "experiments/bloom.py --items 1000000"),
    soak("vector_failover", "experiments/vector_failover.py --vectors 20000"),
]

SUBJECTS["dashboard"] = [
    quick("api", "clients/check_dashboard_api.py"),
    full("browser", "clients/dashboard.mjs $TRELLIS_TARGET/screenshots", f"chromium {NODE}", evidence="checks passed"),
]

SUBJECTS["operations"] = [
    quick("procedures", "clients/check_operations.py", minutes=15),
    quick("routine", "clients/check_routine.py", exclusive=True),
    quick("graceful_restart", "clients/check_graceful_restart.py", NODE, confined=False, exclusive=True),
    full("rolling_restart", "clients/check_restarts.py"),
    full("joining", "clients/check_joining.py"),
    full("three_nodes", "experiments/three_nodes.py --keys 1000", "redis-cli nc"),
    full("alerts", "clients/check_alerts.py", "promtool"),
    full("deploy", "clients/check_deploy.py", "promtool"),
]

SUBJECTS["backup"] = [
    full("s3", "clients/check_s3.py", "$WEED", minutes=15),
]

NO_KEY_DIFFERS = rf" 0 differences in {COUNT} keys"
SUBJECTS["migration"] = [
    quick("import", "clients/check_migration.py", "redis-server"),
    quick("sources", "clients/check_migration_sources.py", "redis-server"),
    quick("export", "REDIS_SERVERS=$REDIS_SERVER clients/check_export_rdb.py"),
    full("import", "REDIS_SERVERS=$REDIS_6:$REDIS_SERVER:$REDIS_8:$VALKEY clients/check_migration.py"),
    full("export", "REDIS_SERVERS=$REDIS_8:$VALKEY clients/check_export_rdb.py"),
    soak("million_keys", "experiments/migration.py", "redis-server", evidence=NO_KEY_DIFFERS),
    soak("round_trip", "experiments/round_trip.py --server $REDIS_SERVER", evidence=NO_KEY_DIFFERS),
]

SUBJECTS["upgrade"] = [
    full("rolling", "experiments/rolling_upgrade.py --old $TRELLIS_OLD_BIN --new $TRELLIS_BIN", minutes=15),
    full("every_kind", "experiments/upgrade_every_kind.py --old $TRELLIS_OLD_BIN --new $TRELLIS_BIN", minutes=15),
]

SUBJECTS["strong"] = [
    quick("conversion", "clients/check_conversion.py"),
    quick("long_commands", "clients/check_long_commands.py", exclusive=True),
    full("linearizability", f"experiments/strong_history.py --seconds 30 --simulate $SIMULATE {SEED}"),
    full("reads_freeze", "experiments/strong_reads.py freeze --tries 5"),
    soak("linearizability", f"experiments/strong_history.py --seconds 90 --simulate $SIMULATE {SEED}"),
    soak("large_requests", "experiments/strong_large.py", NODE),
    *[soak(f"reads_{part}", f"experiments/strong_reads.py {part}") for part in ("freeze", "failover", "offload")],
    soak("reads_distance", "experiments/strong_reads.py distance", HOSTS),
]

SUBJECTS["faults"] = [
    quick("pauses", "clients/check_pauses.py", exclusive=True),
    quick("clocks", "clients/check_clocks.py", "cc", exclusive=True),
    quick("small_disks", "clients/check_small_disks.py", "unshare", confined=False),
    full("disk_without_room", "clients/check_full_disk.py"),
    full("slow_handshake", "clients/check_slow_handshake.py"),
    full_alone("kill_one", "experiments/kill_one.py --keys 3000"),
    full("kill_all", f"experiments/kill_all.py --rounds 3 --rate 100 {SEED}"),
    full("chaos", f"experiments/chaos.py --minutes 0.5 --rate 50 {SEED}", HOSTS),
    soak("kill_all", f"experiments/kill_all.py --rounds 10 --rate 100 {SEED}"),
    soak("chaos", f"experiments/chaos.py --minutes 3 --rate 50 {SEED}", HOSTS),
    soak("convergence_new", "experiments/convergence.py --keys 100000 --only new"),
    soak("convergence_again", "experiments/convergence.py --keys 100000 --only again"),
    soak("networks", "experiments/networks.py --seconds 30 --round-trips 300", f"{HOSTS} nft conntrack"),
]

SUBJECTS["limits"] = [
    quick("memory_and_slow_clients", "clients/check_limits.py", exclusive=True),
    full("slow_readers", "experiments/slow_readers.py"),
    soak("malformed_input", f"experiments/hostile.py --inputs 200 --idle 1000 --slow 50 --datagrams 20000 {SEED}"),
    soak("overload", "experiments/overload.py --seconds 5 --calm-seconds 5 --keys 10000"),
    soak("disk_footprint", "experiments/footprint.py disk --live-mb 50 --rewrites 4"),
]

SUBJECTS["memory"] = [
    soak("footprint", "experiments/footprint.py memory"),
    soak("lww_commands", "experiments/memory_bounds.py commands --mode lww"),
    soak("lww_operations", "experiments/memory_bounds.py operations --mode lww"),
    soak("strong_commands", "experiments/memory_bounds.py commands --mode strong"),
    soak("strong_operations", "experiments/memory_bounds.py operations --mode strong"),
    soak("strong_pause", "experiments/memory_bounds.py pause --mode strong", "$REDIS_SERVER"),
    soak("strong_slow_link", "experiments/memory_bounds.py slow_link --mode strong", HOSTS),
]


def comparison(name, command, needs, sizes, **options):
    """Returns an entry for each tier in `sizes`. The size is the command's last argument."""
    return [tier(name, f"{command} {size} {SEED}", needs, **options) for tier, size in sizes.items()]


def data_types(name, options, sizes, server="$REDIS_SERVER"):
    return comparison(name, f"REDIS_SERVER={server} clients/differential_types.py {options} --commands", "", sizes)


SUBJECTS["comparison"] = [
    *comparison("strings", "clients/differential_redis.py --sequences", "redis-server", {quick: 50, full: 500}),
    *comparison(
        "pubsub",
        "clients/differential_pubsub.py --sequences",
        "redis-server",
        {quick: 5, full: 20, soak: 60},
        evidence=rf"{COUNT} dialogues",
    ),
    *data_types("types", "", {quick: 10_000, full: 50_000, soak: 200_000}),
    *data_types("types_quorum", "--nodes 3 --level quorum", {full: 10_000, soak: 20_000}),
    *data_types("types_untagged", "--untagged --threads 2", {full: 10_000, soak: 50_000}),
    *data_types("types_five_nodes", "--untagged --threads 2 --nodes 5", {full: 10_000, soak: 50_000}),
    *data_types("types_strong", "--untagged --strong-mode", {quick: 3_000, full: 10_000, soak: 100_000}),
    *data_types("redis_8", "--events", {full: 10_000, soak: 50_000}, "$REDIS_8"),
    *data_types("redis_8_untagged", "--untagged --threads 2 --nodes 3", {full: 10_000, soak: 50_000}, "$REDIS_8"),
    *comparison("acl", "clients/differential_acl.py --rounds", "$REDIS_SERVER", {quick: 20, full: 100, soak: 300}),
    *comparison(
        "lua",
        "clients/differential_lua.py --calls",
        "$REDIS_SERVER",
        {quick: 10, full: 200},
        evidence=rf"{COUNT} scripts",
    ),
    full("functions", f"{ALL_SERVERS} clients/differential_functions.py"),
    *comparison("memcached", "clients/differential_memcached.py --sequences", "memcached", {full: 300}),
    *comparison("memcached_binary", "clients/differential_memcached_binary.py --sequences", "memcached", {full: 300}),
]

RUNTIMES = f"celery sidekiq php prometheus-redis-exporter {NODE}"
QUEUES = "applications/run.py bullmq celery rq dramatiq django-channels"
SUBJECTS["applications"] = [
    full("lww", "applications/run.py", RUNTIMES, minutes=20),
    full("strong_follower", "applications/run.py --strong-mode follower", RUNTIMES, minutes=20),
    full_alone("queue_failover", "experiments/queue_failover.py --jobs 1000 --kills 2 --stores trellis", RUNTIMES),
    soak("strong_leader", "applications/run.py --strong-mode leader", RUNTIMES),
    soak("queues_one_node", f"{QUEUES} --one-node --threads 4", RUNTIMES),
    soak("queues_strong_keyspaces", f"{QUEUES} --strong", RUNTIMES),
    soak("queue_failover", "experiments/queue_failover.py --jobs 4000 --stores trellis", RUNTIMES),
]

LIBRARY_SUITES = "applications/library_suites.py --targets one-node three-nodes strong-leader strong-follower"
MODULE_SUITES = "applications/module_suites.py --suites"
MODULE_CLIENTS = ("redis-py-resp2", "redis-py-resp3", "redis-om", "redisvl")
SUBJECTS["suites"] = [
    *[full(name, f"{MODULE_SUITES} {name}", HOSTS, minutes=20) for name in MODULE_CLIENTS],
    *[soak(name, f"{MODULE_SUITES} {name} --targets strong-leader one-node", HOSTS) for name in MODULE_CLIENTS],
    soak("rq", f"{LIBRARY_SUITES} --suites rq", f"{HOSTS} $REDIS_SERVER", minutes=60),
    soak("python_redis_lock", f"{LIBRARY_SUITES} --suites python-redis-lock", f"{HOSTS} $REDIS_SERVER", minutes=60),
]

EXAMPLES = {"needs": f"{HOSTS} redis-cli redis-server curl openssl", "evidence": rf"{COUNT} outputs checked"}
SUBJECTS["guides"] = [
    quick("links", "clients/check_docs.py", "git", confined=False, evidence=rf"{COUNT} references"),
    full("first_cluster", "experiments/first_cluster.py", HOSTS),
    full("from_redis", "experiments/from_redis.py", f"{HOSTS} celery {NODE}"),
    # It has fixed ports, which no other script of its tier uses.
    full("install_archive", "experiments/install.py archive", **EXAMPLES, minutes=30),
    soak("install_git", "experiments/install.py --debug git", **EXAMPLES),
    soak("install_package", "experiments/install.py --debug package", **EXAMPLES),
]

SUBJECTS["kubernetes"] = [
    soak(part, f"experiments/kubernetes_chart.py --part {part}", f"{HOSTS} helm kube-apiserver etcd")
    for part in ("values", "guide", "sync", "maintenance", "strong")
]

# Consecutive seeds cycle through the scenarios, so each gets one.
SUBJECTS["simulator"] = [
    full(
        "new_seeds",
        "sh -c '$SIMULATE --threads 1 --first $TRELLIS_SEED --seeds `$SIMULATE --list | wc -l`'",
        minutes=25,
        evidence=rf"^all +{COUNT} seeds +0 failed",
    ),
]
