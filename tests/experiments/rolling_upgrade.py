#!/usr/bin/env python3
"""Upgrades a three-node quick-start cluster node by node under quorum writes: in memory, on disk and in strong mode.

Each node restarts by its original command, so the first has no seed. Two nodes are upgraded and rolled back, then all
three are upgraded. After each restart both versions of trellis-cli are run against every node. Any lost acknowledged
write or increment fails the run, and in strong mode so does an error reply or a remaining problem.

The first node is upgraded last by default.
"""

import argparse
import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import stage
from resp import Connection, Refusal, command
from stage import say

from cluster import Node, eventually, free_port, met

COUNTERS = 20
ROLLBACK = [(1, "new"), (2, "new"), (2, "old"), (1, "old")]


@contextlib.contextmanager
def quorum(node):
    with contextlib.closing(Connection(node.host, node.port)) as connection:
        connection.ask("TRELLIS", "CONSISTENCY", "quorum")
        yield connection


class Writer:
    """Writes new keys and increments its own counters through one address. It never retries a command."""

    def __init__(self, node):
        self.node, self.sent, self.written, self.increments, self.wrong = node, 0, [], 0, []
        self.errors = []
        # The lowest and highest value that each counter may have.
        self.bounds = {f"counter:{node.port}:{n}": (0, 0) for n in range(COUNTERS)}

    def run(self, stopped):
        while not stopped.wait(0.01):
            try:
                with contextlib.suppress(OSError), quorum(self.node) as connection:
                    while not stopped.wait(0.005):
                        self.sent += 1
                        key = b"key:%d:%d" % (self.node.port, self.sent)
                        connection.ask("SET", key, key)
                        self.written.append(key)
                        self.increment(connection, f"counter:{self.node.port}:{self.sent % COUNTERS}")
                        if self.sent % 100 == 0:
                            self.move_large_values(connection)
            except Refusal as refusal:
                self.errors.append(str(refusal))

    def move_large_values(self, connection):
        """These commands are logged as operations, which both releases must apply alike."""
        first, second, bloom = (f"{name}:{self.node.port}" for name in ("first", "second", "bloom"))
        value = b"%d" % self.sent + bytes(5 << 20)
        connection.ask("SET", first, value)
        connection.ask("RENAME", first, second)
        connection.ask("COPY", second, first)
        connection.ask("DEL", bloom)
        connection.ask("BF.INSERT", bloom, "CAPACITY", 10_000, "ITEMS", *range(3000))
        if connection.ask("GET", first) != value or not all(connection.ask("BF.MEXISTS", bloom, *range(3000))):
            self.wrong.append(f"{first} or {bloom} after write {self.sent}")

    def increment(self, connection, key):
        low, high = self.bounds[key]
        self.bounds[key] = (low, high + 1)
        try:
            value = connection.ask("INCR", key)
        except Refusal as refusal:
            if "applied: unknown" not in str(refusal):
                self.bounds[key] = (low, high)
            raise
        self.increments += 1
        self.bounds[key] = (value, high + 1)
        if not low < value <= high + 1:
            self.wrong.append(f"INCR {key} returned {value}, expected {low + 1} to {high + 1}")

    def verify(self, node):
        with quorum(node) as connection:
            values = connection.pipelined([command("GET", key) for key in self.written], 200)
            self.wrong += [f"{key} is {value!r}" for key, value in zip(self.written, values) if value != key]
            for key, (low, high) in self.bounds.items():
                if not low <= (value := int(connection.ask("GET", key) or 0)) <= high:
                    self.wrong.append(f"{key} is {value}, expected {low} to {high}")


def check_cli(binary, node):
    def cli(*arguments):
        line = [str(Path(binary).with_name("trellis-cli")), node.address, *arguments, "--consistency", "quorum"]
        done = subprocess.run(line, capture_output=True, text=True, timeout=30, check=False)
        assert done.returncode == 0, f"{' '.join(line)}: {done.stderr}"
        return done.stdout.strip()

    replies = [cli("put", "cli", "value"), cli("get", "cli"), cli("keys", "cli*"), cli("delete", "cli")]
    assert replies == ["OK", "value", "cli", "deleted"], f"{binary} against {node.address}: {replies}"
    assert json.loads(cli("status", "--json"))["members"] and cli("status") and cli("ring") and cli("health")


def wait_until_safe(nodes):
    eventually(lambda: all(met(n, nodes) and n.status(10)["safe_to_stop"] for n in nodes), "safe to stop", 90, 0.1)


def restart_all(nodes, writers, binaries, order):
    for index, version in ROLLBACK + [(index, "new") for index in order]:
        goals = [(writer, writer.increments + 5 * COUNTERS) for writer in writers]
        eventually(lambda goals=goals: all(w.increments >= goal for w, goal in goals), "writes on every node", 60)
        wait_until_safe(nodes)
        started = time.monotonic()
        assert nodes[index].stop() == 0, nodes[index].log_tail()
        os.environ["TRELLIS_BIN"] = binaries[version]
        nodes[index] = nodes[index].again(nodes[index].seeds)
        wait_until_safe(nodes)
        say(f"  node {index} restarted with the {version} version", f"{time.monotonic() - started:.1f} s")
        for node in nodes:
            for binary in binaries.values():
                check_cli(binary, node)


def upgrade(binaries, order, on_disk, mode):
    say(f"{mode}, with data directories" if on_disk else f"{mode}, memory only")
    nodes, stopped = [], threading.Event()
    os.environ["TRELLIS_BIN"] = binaries["old"]
    with tempfile.TemporaryDirectory() as directory, ThreadPoolExecutor(3) as pool:
        try:
            for index in range(3):
                flags = ["--data-dir", f"{directory}/{index}", "--mode", mode] if on_disk else []
                nodes.append(Node([first.address for first in nodes[:1]], flags, free_port()))
            wait_until_safe(nodes)
            writers = [Writer(node) for node in nodes]
            running = [pool.submit(writer.run, stopped) for writer in writers]
            restart_all(nodes, writers, binaries, order)
            stopped.set()
            for writer, task in zip(writers, running):
                task.result()
                for node in nodes:
                    writer.verify(node)
            errors = [error for writer in writers for error in writer.errors]
            errors += [problem for node in nodes for problem in node.status(10)["problems"]]
        finally:
            stopped.set()
            for node in nodes:
                node.kill()
    wrong = [line for writer in writers for line in writer.wrong]
    say("  acknowledged writes", sum(len(writer.written) for writer in writers))
    say("  acknowledged increments", sum(writer.increments for writer in writers))
    say("  lost or wrong", "; ".join([str(len(wrong)), *wrong[:5]]), "0", not wrong)
    if mode == "strong":
        say("  error replies and problems", "; ".join([str(len(errors)), *errors[:5]]), "0", not errors)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for version in ("old", "new"):
        parser.add_argument(f"--{version}", required=True, help=f"the {version} trellis, with trellis-cli beside it")
    parser.add_argument("--order", type=int, nargs=3, choices=range(3), default=[1, 2, 0], help="order of the upgrade")
    options = parser.parse_args()
    binaries, order = {"old": options.old, "new": options.new}, options.order
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for on_disk, mode in [(False, "lww"), (True, "lww"), (True, "strong")]:
        stage.part(upgrade, binaries, order, on_disk, mode)
    stage.finish()


main()
