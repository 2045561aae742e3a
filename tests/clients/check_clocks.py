"""Corrects the system clocks of running nodes, and checks every kind of time that clients give or see. Needs `cc`."""

import contextlib
import json
import subprocess
import tempfile
import time
from pathlib import Path

from checked import passed, same
from resp import Connection
from webhooks import Receiver, call, now_ms, put_route

from cluster import Node, cli_bin, cluster, eventually, free_port, met

HOUR = 3600
TTL = 600


class Machines:
    """Nodes with data directories, each with a system clock of its own."""

    def __init__(self, stack, count, error_s, *options):
        self.folder = Path(tempfile.mkdtemp(prefix="trellis-", dir=FOLDER))
        self.nodes = []
        stack.callback(lambda: [node.kill() for node in self.nodes])
        for n in range(count):
            self.set_clock(n, error_s)
            own = ["--node-id", f"n{n}", "--data-dir", self.folder / f"data{n}", "--memcached-port", "0", *options]
            port, seeds = free_port([node.port for node in self.nodes]), [node.address for node in self.nodes[:1]]
            self.nodes.append(Node(seeds, own, port, self.folder / f"{n}.log", preload(self.folder / f"clock{n}")))
        self.settle()

    def set_clock(self, n, error_s):
        (self.folder / "next").write_text(str(error_s))
        (self.folder / "next").replace(self.folder / f"clock{n}")

    def settle(self):
        eventually(lambda: all(met(node, self.nodes) for node in self.nodes), "the nodes are ready", 30)

    def restart_all(self):
        for node in self.nodes:
            node.stop()
        self.nodes[:] = [node.again(node.seeds) for node in self.nodes]
        self.settle()


def preload(control):
    return ["env", f"LD_PRELOAD={FOLDER}/fake_system.so", f"FAKE_SYSTEM={control}"]


def connect(node):
    return Connection(node.host, node.port)


def cli(node, *args):
    subprocess.run([cli_bin(), node.address, *args], capture_output=True, timeout=120, check=True)


def near(found, expected, what, tolerance=2):
    same(abs(found - expected) <= tolerance, True, f"{what} is {found}, not about {expected}")


def error_of(node):
    return abs(int(connect(node).ask("TIME")[0]) - time.time())


def check_stored(node, ends, where):
    """Checks the keys that `store` has written."""
    ask = connect(node).ask
    for what, found in (
        ("EXPIRETIME", ask("EXPIRETIME", "lock")),
        ("TTL", time.time() + ask("TTL", "lock")),
        ("HEXPIRETIME", ask("HEXPIRETIME", "hash", "FIELDS", 1, "f")[0]),
        ("HTTL", time.time() + ask("HTTL", "hash", "FIELDS", 1, "f")[0]),
        ("the idle time", time.time() + TTL - ask("XPENDING", "stream", "g", "-", "+", 1)[0][2] / 1000),
    ):
        near(found, ends, f"{where}: {what}", 4)


def store(node):
    ask = connect(node).ask
    ask("SET", "lock", "held", "EX", TTL)
    ask("HSETEX", "hash", "EX", TTL, "FIELDS", 1, "f", "v")
    ask("XADD", "stream", "1-1", "f", "v")
    ask("XGROUP", "CREATE", "stream", "g", 0)
    ask("XREADGROUP", "GROUP", "g", "c", "STREAMS", "stream", ">")
    return time.time() + TTL


def check_commands(node, other):
    ask, at = connect(node).ask, now_ms() + TTL * 1000
    ask("HSET", "fields", "f", "v")
    ask("SET", "k", "v")
    script = "redis.call('SET', 'k', 'v', 'PXAT', ARGV[1]) redis.call('SET', 'elsewhere', 1)"
    for command in (
        ["PEXPIREAT", "k", at],
        ["SET", "k", "v", "PXAT", at],
        ["GETEX", "k", "PXAT", at],
        ["MSETEX", 2, "k", "v", "elsewhere", 1, "PXAT", at],
        ["RESTORE", "k", at, ask("DUMP", "fields"), "REPLACE", "ABSTTL"],
        ["EVAL", script, 0, at],
    ):
        ask("PERSIST", "k")
        ask(*command)
        same(connect(other).ask("PEXPIRETIME", "k"), at, command[0])
        near(ask("TTL", "k"), TTL, f"the TTL after {command[0]}")
    ask("HPEXPIREAT", "fields", at, "FIELDS", 1, "f")
    near(ask("HTTL", "fields", "FIELDS", 1, "f")[0], TTL, "the TTL of a field")
    ask("RESTORE", "restored", 0, ask("DUMP", "fields"), "REPLACE")
    for source, target in (("k", "k2"), ("restored", "moved")):
        ask("RENAME", source, target)
    same([ask("PEXPIRETIME", "k2"), *ask("HPEXPIRETIME", "moved", "FIELDS", 1, "f")], [at, at], "times after RENAME")
    same([ask("PEXPIREAT", "k2", -at), ask("EXISTS", "k2")], [1, 0], "a negative time")
    near(int(ask("XADD", "events", "*", "f", "v").split(b"-")[0]) / 1000, time.time(), "a stream ID")
    near(int(ask("EVAL", "return redis.call('TIME')", 0)[0]), time.time(), "TIME in a script")
    memcached = Connection(node.host, node.memcached)
    memcached.send(b"set item 0 %d 1\r\nv\r\n" % (at // 1000))
    same(memcached.file.readline(), b"STORED\r\n", "memcached")
    near(ask("TTL", "item"), TTL, "the TTL of a memcached item")


def check_copies(node, ends):
    folder = Path(tempfile.mkdtemp(dir=FOLDER))
    cli(node, "backup", folder / "backup")
    cli(node, "export", folder / "keys.rdb", "--format", "rdb")
    for command in (["restore", folder / "backup"], ["import", folder / "keys.rdb"]):
        with cluster(1) as (target,):
            cli(target, *command)
            check_stored(target, ends, f"{command[0]} into another cluster")
        connect(node).ask("FLUSHALL")
        cli(node, *command)
        check_stored(node, ends, command[0])


def check_correction(error_s, *options):
    with contextlib.ExitStack() as stack, Receiver() as receiver:
        machines = Machines(stack, 3, error_s, *options)
        nodes = machines.nodes
        ends = store(nodes[0])
        put_route(nodes[0], receiver.url)
        early = call(nodes[0], "PUT", "/v1/jobs/c/early", route="receiver", trigger_ms=now_ms() + 2 * HOUR * 1000)

        machines.set_clock(0, 0)
        eventually(lambda: "clock of `n0`" in json.dumps(nodes[1].status()["problems"]), "one clock is listed")
        near(error_of(nodes[0]), abs(error_s), "the error while one clock differs")
        machines.set_clock(1, 0)
        eventually(lambda: max(map(error_of, nodes)) < 2, "TIME follows the majority")
        eventually(lambda: ["`n2`" in it for it in nodes[0].status()["problems"]] == [True], "the last clock is listed")
        machines.set_clock(2, 0)
        eventually(lambda: not nodes[0].status()["problems"], "no clock is listed")

        check_stored(nodes[1], ends, "after the correction")
        check_commands(nodes[0], nodes[2])
        same(call(nodes[1], "GET", "/v1/jobs/c/early")["next_attempt_ms"], early["trigger_ms"], "an earlier job")
        soon = now_ms() + 700
        call(nodes[1], "PUT", "/v1/jobs/c/soon", route="receiver", trigger_ms=soon)
        eventually(lambda: call(nodes[0], "GET", "/v1/jobs/c/soon")["state"] == "done", "a job runs at its time")
        near(call(nodes[0], "GET", "/v1/jobs/c/soon")["attempts"][0]["started_ms"], soon, "its start", 2000)
        near(int(receiver.take()[0].headers["webhook-timestamp"]), time.time(), "the time of its signature", 5)

        machines.restart_all()
        near(error_of(nodes[0]), 0, "the error after a restart")
        check_stored(nodes[0], ends, "after a restart")
        check_copies(nodes[0], ends)


def check_one_wrong_clock():
    """The node with the wrong clock is the seed, starts after the others, and is the first to restart."""
    ports, folder = [], Path(tempfile.mkdtemp(dir=FOLDER))
    ports.extend(free_port(ports) for _ in range(3))
    (folder / "clock0").write_text(str(HOUR))

    def start(n):
        options, seeds = ["--data-dir", folder / f"data{n}", "--consistency", "quorum"], [f"127.0.0.1:{ports[0]}"][:n]
        node = Node(seeds, options, ports[n], folder / f"{n}.log", preload(folder / f"clock{n}"))
        stack.callback(node.kill)
        return node

    ends = None
    for order in ((2, 1, 0), (0, 1, 2)):
        with contextlib.ExitStack() as stack:
            nodes = [start(n) for n in order]
            eventually(lambda nodes=nodes: all(met(it, nodes) and error_of(it) < 2 for it in nodes), "a cluster", 30)
            ends = ends or store(nodes[2])
            for node in nodes:
                check_stored(node, ends, "with one wrong clock")
                eventually(lambda node=node: len(node.status()["problems"]) == 1, "the wrong clock is listed")
            time.sleep(0.5)
            [node.stop() for node in nodes]


def check_late_seed():
    port, control = free_port(), Path(FOLDER, "resolves")
    node = Node([f"late.invalid:{port}"], port=port, prefix=preload(control))
    try:
        same(node.ready(), False, "ready while the seed has no address")
        control.touch()
        eventually(node.ready, "a node whose only seed is itself becomes ready")
    finally:
        node.kill()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="trellis-") as FOLDER:
        source = Path(__file__).with_name("fake_system.c")
        subprocess.run(["cc", "-shared", "-fPIC", source, "-o", f"{FOLDER}/fake_system.so", "-ldl"], check=True)
        check_correction(HOUR)
        check_correction(-HOUR, "--mode", "strong")
        check_one_wrong_clock()
        check_late_seed()
    print(passed())
