"""Keyspaces that are converted under writes, or declared in the configuration file."""

import contextlib
import itertools
import json
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from checked import passed, same
from every_kind import errors, http, send
from resp import Connection, command
from strong_cluster import KEYSPACE, strong_cluster

from cluster import eventually, trellis_bin

CONVERT = {"mode": "strong", "prefix": "app:", "convert": True}
KEYS = 30_000
WRITES = [
    ["HSET", "app:hash", "a", 1, "b", 2],
    ["HEXPIREAT", "app:hash", 4_000_000_000, "FIELDS", 1, "a"],
    ["SADD", "app:set", *range(5)],
    ["ZADD", "app:zset", *itertools.chain(*((n, f"{n:100}") for n in range(50_000)))],
    ["XADD", "app:stream", "1-1", "field", "value"],
    ["XGROUP", "CREATE", "app:stream", "group", 0],
    ["SET", "app:large", "x" * 900_000, "EXAT", 4_000_000_000],
    ["SET", "app:deleted", 1],
    ["DEL", "app:deleted"],
    ["SET", "outside", 1],
    *(["SET", f"app:{n}", n] for n in range(KEYS)),
]
READS = [
    ["HGETALL", "app:hash"],
    ["HEXPIRETIME", "app:hash", "FIELDS", 2, "a", "b"],
    ["SMEMBERS", "app:set"],
    ["ZRANGE", "app:zset", 0, -1, "WITHSCORES"],
    ["XINFO", "GROUPS", "app:stream"],
    ["EXPIRETIME", "app:large"],
    *(["GET", key] for key in ("app:large", "app:deleted", "outside")),
    *(["GET", f"app:{n}"] for n in range(KEYS)),
]


def state(node):
    return json.loads(http(node, "GET", KEYSPACE)[1]).get("state")


def write_until(node, stop, name):
    """Any error reply raises. Returns the number of rounds."""
    client = Connection(node.host, node.port)
    for n in itertools.count(1):
        same(client.ask("INCR", f"app:counter:{name}"), n, "the counter")
        script = "redis.call('RPUSH', KEYS[1], ARGV[1]) return redis.call('HINCRBY', KEYS[2], 'n', 1)"
        same(client.ask("EVAL", script, 2, f"app:list:{name}", f"app:totals:{name}", n), n, "the total")
        if stop.is_set():
            return n


def check_conversion_under_writes():
    with strong_cluster("--threads", "2") as group, ThreadPoolExecutor() as pool:
        node, stop = group.nodes[0], threading.Event()
        same(errors(send(node, WRITES)), set(), "refused writes")
        before = send(node, READS)
        same(http(node, "PUT", KEYSPACE, {**CONVERT, "convert": False})[0], 409, "without `convert`")
        same(http(node, "PUT", KEYSPACE, {**CONVERT, "history": True})[0], 400, "with history")
        watcher = Connection(node.host, node.port)
        watcher.ask("WATCH", "app:absent")
        send(node, [["SET", "app:absent", 1], ["DEL", "app:absent"]])
        writers = [pool.submit(write_until, each, stop, name) for name, each in enumerate(group.nodes)]
        try:
            group.create_keyspace(**CONVERT)
        finally:
            stop.set()
        watcher.send(command("MULTI") + command("SET", "app:absent", 2) + command("EXEC"))
        same([watcher.file.readline() for _ in range(3)][-1], b"*-1\r\n", "a transaction whose watched key has changed")
        for name, rounds in enumerate([writer.result() for writer in writers]):
            same(send(node, [["LLEN", f"app:list:{name}"]]), [rounds], "the elements")
        same(send(node, READS), before, "the converted keys")
        size = send(node, [["DBSIZE"]])
        same(size, [KEYS + 15], "the number of keys")
        for index, each in enumerate(group.nodes):
            each.kill()
            group.restart(index)
        same(send(group.nodes[0], [["DBSIZE"], *READS]), size + before, "the keys after restarts")
        same(http(group.nodes[0], "DELETE", f"{KEYSPACE}?force=true")[0] < 300, True, "the drop")
        same(send(group.nodes[0], [["KEYS", "*"]]), [[b"outside"]], "the keys after the drop")


def check_conversion_inside_a_strong_keyspace():
    """Strong keys are not converted, so each attempt must either fail or precede all writes to its range."""
    with strong_cluster(prefix="app:") as group, ThreadPoolExecutor() as pool:
        node = group.nodes[0]
        for attempt in range(5):
            rule = {**CONVERT, "prefix": f"app:{attempt}:"}
            created = pool.submit(http, node, "PUT", f"/v1/keyspaces/inner{attempt}", rule)
            eventually(lambda attempt=attempt: f"inner{attempt}" in node.http("/v1/keyspaces"), "it starts", every=0)
            keys = []
            while not created.done() or not keys:
                keys.append(f"app:{attempt}:{len(keys)}")
                same(send(node, [["SET", keys[-1], 1]]), ["OK"], "a write")
            same(send(node, [["EXISTS", *keys]]), [len(keys)], f"the keys after status {created.result()[0]}")


def check_crash_of_the_converting_node():
    with strong_cluster() as group, ThreadPoolExecutor() as pool:
        first, second, _ = group.nodes
        same(errors(send(first, WRITES)), set(), "refused writes")
        before = send(first, READS)
        conversion = pool.submit(http, first, "PUT", KEYSPACE, CONVERT)
        eventually(lambda: state(second) is not None, "the conversion starts", every=0.001)
        first.kill()
        with contextlib.suppress(OSError):
            conversion.result()
        same(send(second, READS), before, "the keys while the node is down")
        group.nodes[0] = first.again([second.address])
        group.wait_for_members()
        eventually(lambda: http(second, "PUT", KEYSPACE, CONVERT)[0] < 300, "a repeated request succeeds", 60)
        same((state(second), send(second, READS)), ("active", before), "the converted keys")


def check_declared_keyspaces():
    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        file = Path(folder, "trellis.toml")
        table = '[[keyspace]]\nname = "{}"\nprefix = "{}"\nmode = "strong"\n'
        file.write_text(table.format("test", "app:"))
        with strong_cluster("--config", str(file)) as group:
            same([state(node) for node in group.nodes], ["active"] * 3, "the state on ready nodes")
            group.settle()
            same(errors(send(group.nodes[0], [["SET", "app:1", 1], ["SET", "late:1", 1]])), set(), "refused writes")

            def restart_with(text):
                file.write_text(text)
                group.nodes[1].stop()
                group.nodes[1] = group.nodes[1].again([group.nodes[0].address])
                return group.nodes[1]

            for name, prefix, cause in (("test", "other:", "prefix"), ("late", "late:", "keys exist")):
                node = restart_with(table.format(name, prefix))
                eventually(lambda node=node, cause=cause: cause in (node.status()["not_ready"] or ""), cause, 30)
                same(node.ready(), False, f"readiness with a conflict in `{name}`")
            node = restart_with(table.format("late", "late:") + "convert = true\n")
            eventually(node.ready, "the node is ready", 60)
            same(json.loads(node.http("/v1/keyspaces/late"))["state"], "active", "the converted keyspace")
            same(send(node, [["MGET", "app:1", "late:1"]]), [[b"1", b"1"]], "the keys")


def check_invalid_declarations():
    for text, reason in (
        ('[keyspace]\nname = "a"', "start each keyspace with the line [[keyspace]]"),
        ('[[keyspace]]\nname = ""', "`name`: must have 1 to 64"),
        ('[[keyspace]]\nname = "a"\nmax-memory = "1gb"', "move it above [[keyspace]]"),
        ('[[keyspace]]\nname = "a"\n[[keyspace]]\nname = "b"\nmode = "raft"', "line 3: keyspace `b`: `mode`"),
        ('[[keyspace]]\nname = "a"\n[[keyspace]]\nname = "b"', "the same database and prefix, as `a`"),
    ):
        with tempfile.NamedTemporaryFile("w") as file:
            print(text, file=file, flush=True)
            start = [trellis_bin(), "0", "--config", file.name]
            done = subprocess.run(start, capture_output=True, text=True, timeout=30, check=False)
        same((done.returncode, reason in done.stderr), (2, True), done.stderr)


check_invalid_declarations()
check_conversion_under_writes()
check_conversion_inside_a_strong_keyspace()
check_crash_of_the_converting_node()
check_declared_keyspaces()
print(passed())
