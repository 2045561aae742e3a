"""Checks `trellis-cli export --format rdb` against real servers.

REDIS_SERVERS lists the server programs, separated by colons. The default is redis-server. Servers before Redis 7.4 and
Valkey 9 are skipped.
"""

import json
import os
import shutil
import socket
import subprocess
import tempfile
import threading
from pathlib import Path

from checked import passed, same, skipped
from redis_source import FAR, execute, fill_every_encoding, fill_mixed, has_command, pipeline, redis_server
from redis_target import DEBUG, loaded, server_differences, target_of
from resp import Connection

from cluster import cli_bin, cluster, free_port

NAMES = {"redis": "Redis 7.4", "redis-8": "Redis 8", "valkey": "Valkey 9"}
SANITIZE = ("--sanitize-dump-payload", "yes")
LIBRARY = "#!lua name=billing\nredis.register_function('answer', function() return 42 end)"


def cli(node, *args, code=0):
    done = subprocess.run([cli_bin(), node.address, *args], capture_output=True, text=True, timeout=120, check=False)
    same(done.returncode, code, f"{args}: {done.stderr}")
    return done


def export(node, *options):
    """Returns the summary and the warnings."""
    done = cli(node, "--json", "export", FILE, "--format", "rdb", *options)
    return json.loads(done.stdout), done.stderr


def verify(program):
    checker = Path(shutil.which(program)).with_name(Path(program).name.replace("server", "check-rdb"))
    report = subprocess.run([checker, FILE], capture_output=True, text=True, check=False)
    same((report.returncode, "Checksum OK" in report.stdout), (0, True), report.stdout)


def fill_streams(connection):
    top = 2**64 - 1
    commands = [["XADD", "ids", it, "f", 1] for it in (f"0-{top}", "1-0", "5000-70000", f"{2**63}-1", f"{top}-{top}")]
    commands += [["XADD", "sizes", "*", "x" * n, "y" * n] for n in (0, 63, 64, 125, 126, 4095, 4096, 16_377, 16_379)]
    commands += [["XADD", "wide", "1-1", *range(70_000)], ["XADD", "drained", "5-5", "f", "v"]]
    commands += [["XGROUP", "CREATE", "drained", "g", 0], ["XREADGROUP", "GROUP", "g", "a", "STREAMS", "drained", ">"]]
    commands += [["XCLAIM", "drained", "g", "b", 0, "5-5", "RETRYCOUNT", 70_000], ["XDEL", "drained", "5-5"]]
    commands += [["XGROUP", "CREATECONSUMER", "drained", "g", "idle"], ["XSETID", "drained", "9-9", "ENTRIESADDED", 7]]
    execute(connection, commands)


def check_round_trip(program, target, node):
    """Every encoding goes from the server to Trellis and back."""
    with redis_server(program, *DEBUG) as server:
        source = server.connection
        fill_every_encoding(source)
        fill_streams(source)
        execute(source, [["PFADD", "dense", *range(20_000)], ["SAVE"]])
        cli(node, "import", server.folder / "dump.rdb")
        summary, warnings = export(node, "--target", target)
        same(summary["loads_in"], [NAMES[target]] if target == "valkey" else ["Redis 7.4", "Redis 8"], warnings)
        verify(program)
        for options in ((), SANITIZE):
            with loaded(program, FILE, *options) as copy:
                same(server_differences(source, copy), (summary["exported"], []), f"{program} {options}")
    cli(node, "flushall")


def check_shared_file(node):
    """One file, of values that Trellis built, loads in every server."""
    trellis = Connection(node.host, node.port, 60)
    writes = [["PFADD", "sparse", *range(100)], ["PFADD", "dense", *range(20_000)], ["HSET", "hash", "b", 1, "a", 2]]
    writes += [["ZADD", "scores", "-inf", "a", "-0", "b", "inf", "c"], ["SET", b"\0\xff", 1, "PXAT", FAR + 1]]
    writes += [["XADD", "log", f"1-{n}", "n", n] for n in range(300)] + [["XGROUP", "CREATE", "log", "g", 0]]
    writes += [["XREADGROUP", "GROUP", "g", "c", "COUNT", 5, "STREAMS", "log", ">"], ["XTRIM", "log", "MAXLEN", 298]]
    reads = [["PFCOUNT", "sparse"], ["PFCOUNT", "dense"], ["HGETALL", "hash"], ["PEXPIRETIME", b"\0\xff"]]
    reads += [["ZRANGE", "scores", 0, -1, "WITHSCORES"], ["XREVRANGE", "log", "+", "-"], ["XPENDING", "log", "g"]]
    reads += [["XINFO", "GROUPS", "log"], ["XREADGROUP", "GROUP", "g", "c", "COUNT", 2, "STREAMS", "log", ">"]]
    if has_command(trellis, "FUNCTION"):
        writes.append(["FUNCTION", "LOAD", LIBRARY])
        reads.append(["FCALL", "answer", 0])
    execute(trellis, writes)
    summary, warnings = export(node)
    same((summary["loads_in"], warnings), ([*NAMES.values()], ""), "a file without field expiry")
    expected = pipeline(trellis, reads)
    for program in SERVERS:
        verify(program)
        with loaded(program, FILE, *SANITIZE) as copy:
            for words, got, reply in zip(reads, pipeline(copy, reads), expected, strict=True):
                same(got, reply, f"{program}: {words}")
    pipeline(trellis, [["FLUSHALL"], ["FUNCTION", "FLUSH"]])


def check_ambiguous_length(node):
    cli(node, "xadd", "log", "1-1", "f", "x" * 16_378)
    same(export(node)[0]["loads_in"], ["Redis 7.4"], "a length that the servers encode differently")
    for program, target in SERVERS.items():
        summary, warnings = export(node, "--target", target)
        same((NAMES[target] in summary["loads_in"], '1 ("log")' in warnings), (True, True), warnings)
        with loaded(program, FILE, *SANITIZE) as copy:
            same(copy.ask("XREVRANGE", "log", "+", "-"), [[b"1-1", [b"f", b"x" * 16_378]]], program)
    cli(node, "flushall")


def expect_keys(node, summary, reads):
    """Expects the same replies from the node and from each server."""
    expected = pipeline(Connection(node.host, node.port, 60), reads)
    for program in SERVERS:
        with loaded(program, FILE) as copy:
            same(pipeline(copy, reads) == expected, True, f"{program}: {summary}")


def check_one_node(folder):
    """Offloaded values, keyspaces, memcached items and a user with few rights."""
    port, users = free_port(), folder / "users.toml"
    entry, password = [cli_bin(), "user", "reader", "--right", "read"], folder / "password"
    password.write_text("secret\n")
    users.write_bytes(subprocess.run(entry, input=password.read_bytes(), capture_output=True, check=True).stdout)
    options = ["--threads", "1", "--data-dir", folder / "data", "--eviction", "disk", "--max-memory", "4mb"]
    with cluster(1, *options, "--memcached-port", str(port)) as [node]:
        for name, mode in (("strong", "--mode=strong"), ("causal", "--mode=causal"), ("fixed", "--immutable")):
            cli(node, "keyspace", "create", name, "--db", "2", "--prefix", name, mode)
        trellis, keys = Connection(node.host, node.port, 60), ["strong", "causal", "fixed"]
        for n in range(100):
            execute(trellis, [["SET", f"cold{n}", f"{n:060000}"], ["RPUSH", f"list{n}", f"{n:030000}", "a"]])
        execute(trellis, [["SELECT", 2], *(["SET", key, key, "PXAT", FAR] for key in keys), ["SADD", "strong:s", 1]])
        with socket.create_connection((node.host, port)) as memcached:
            memcached.sendall(b"ms flagged 1 F7\r\nv\r\nms stale 1\r\nv\r\nmd stale I\r\nmg promised N60\r\n")
            same(len([line for _, line in zip(range(4), memcached.makefile("rb"), strict=False)]), 4, "memcached")
        summary, warnings = export(node)
        lost = {"keyspaces": 3, "memcached_flags": 1, "memcached_stale_marks": 1, "memcached_placeholders": 1}
        same((summary["exported"], summary["omitted"]), (206, lost), warnings)
        reads = [words for n in range(100) for words in (["GET", f"cold{n}"], ["LRANGE", f"list{n}", 0, -1])]
        reads += [["GET", "flagged"], ["SELECT", 2], ["SMEMBERS", "strong:s"]]
        expect_keys(node, summary, reads + [[name, key] for key in keys for name in ("GET", "PEXPIRETIME")])
    with cluster(1, "--threads", "1", "--users-file", users, settled=False) as [node]:
        summary, warnings = export(node, "--user", "reader", "--password-file", password)
        same("jobs, routes and hooks" in summary["unchecked"], True, warnings)


def check_large_collection():
    """A collection over 128 MiB is read in parts."""
    with cluster(1, "--threads", "1") as [node]:
        pushes = [["RPUSH", "large", b"%04d" % n * 250_000] for n in range(140)]
        execute(Connection(node.host, node.port, 60), [*pushes, ["PEXPIREAT", "large", FAR + 3]])
        summary, _ = export(node)
        same(summary["exported"], 1, "a large collection")
        expect_keys(node, summary, [["LLEN", "large"], ["LRANGE", "large", -2, -1], ["PEXPIRETIME", "large"]])


def check_failover(nodes):
    """The export continues while the tables grow and the addressed node dies, and fails without a quorum."""
    trellis, is_done = Connection(nodes[1].host, nodes[1].port, 60), threading.Event()
    trellis.ask("TRELLIS", "CONSISTENCY", "quorum")
    fill_mixed(trellis, 2000)
    # A shared hash tag puts many pages in one partition.
    execute(trellis, [["MSET", *(it for n in range(500) for it in (f"{{tag}}{m}:{n}", "x" * 100))] for m in range(16)])

    def write():
        for m in range(16, 100):
            if not is_done.is_set():
                pipeline(trellis, [["MSET", *(it for n in range(200) for it in (f"{{tag}}{m}:{n}", 1))]])

    writer = threading.Thread(target=write)
    writer.start()
    arguments = [cli_bin(), nodes[0].address, "export", "-", "--format", "rdb"]
    with subprocess.Popen(arguments, stdout=subprocess.PIPE) as it:
        head = it.stdout.read(9)
        nodes[0].kill()
        FILE.write_bytes(head + it.stdout.read())
    is_done.set()
    writer.join()
    same(it.returncode, 0, "an export during a failover")
    old = [f"k{n}" for n in range(2000)] + [f"{{tag}}{m}:{n}" for m in range(16) for n in range(500)]
    for program in SERVERS:
        with loaded(program, FILE) as copy:
            same(copy.ask("EXISTS", *old), len(old), f"{program} has every key")
    before = FILE.read_bytes()
    nodes[1].kill()
    same("NOQUORUM" in cli(nodes[2], "export", FILE, "--format", "rdb", code=1).stderr, True, "without a quorum")
    same((FILE.read_bytes() == before, list(FILE.parent.glob("*.partial"))), (True, []), "the earlier file is kept")


SERVERS = {}
for server_program in os.environ.get("REDIS_SERVERS", "redis-server").split(":"):
    with redis_server(server_program) as probe:
        if found := target_of(probe.connection):
            SERVERS[server_program] = found
        else:
            print(f"{server_program} is too old to load an export")
if not SERVERS:
    skipped("no server in REDIS_SERVERS can load an export")
with tempfile.TemporaryDirectory() as directory:
    FILE = Path(directory) / "export.rdb"
    check_one_node(Path(directory))
    check_large_collection()
    with cluster(3, "--threads", "1") as members:
        for server_program, server_target in SERVERS.items():
            check_round_trip(server_program, server_target, members[1])
        check_shared_file(members[1])
        check_ambiguous_length(members[1])
        check_failover(members)
print(passed())
