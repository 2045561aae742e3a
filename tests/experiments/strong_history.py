#!/usr/bin/env python3
"""Records registers, queues and transfers in a strong keyspace while nodes are killed, paused, restarted and replaced,
and checks that the history is linearizable. The checker is the simulator's: `cargo build --profile optimized --features sim --example simulate`."""

import collections
import contextlib
import itertools
import json
import random
import signal
import subprocess
import tempfile
import threading
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import stage
from resp import Connection, Refusal
from stage import say

from cluster import Node, eventually, free_port, met

KEYSPACE = "/v1/keyspaces/strong"
# An object's number modulo 3 makes it a register, a queue or three accounts.
OBJECTS = 6
# Each unknown outcome can double the checker's work, so an object is replaced after this many.
UNKNOWN_MAX = 4
# The receiving account is not declared as a key.
TRANSFER = "return {redis.call('DECRBY', KEYS[1], ARGV[2]), redis.call('INCRBY', ARGV[1], ARGV[2])}"


def numbers(reply):
    """The numbers in a reply, with 0 for null. Raises its first error."""
    if isinstance(reply, Refusal):
        raise reply
    if isinstance(reply, list):
        return [number for item in reply for number in numbers(item)]
    return [] if reply == "OK" else [int(reply or 0)]


class History:
    def __init__(self):
        self.records, self.rejected = [], []
        self.unknown = collections.Counter()
        self.values = itertools.count(1)


class Client:
    def __init__(self, cluster, history, seed):
        self.cluster, self.history, self.random = cluster, history, random.Random(seed)
        self.connection = None

    def work(self, rate, stop):
        while not stop.wait(self.random.expovariate(rate)):
            number = self.random.randrange(OBJECTS)
            while self.history.unknown[number] >= UNKNOWN_MAX:
                number += OBJECTS
            self.execute(number, self.random.random() < 0.6, self.random.choice([0.5, 2, 8]))

    def prepare(self, kind, key, writes):
        """Returns an action in the checker's format, and the command that makes it take effect."""
        value = next(self.history.values)
        if not writes:
            accounts = [f"{key}{n}" for n in range(3)]
            return [("get", ["GET", key]), ("range", ["LRANGE", key, 0, -1]), ("balances", ["MGET", *accounts])][kind]
        if kind == 0:
            return self.random.choice([({"set": value}, ["SET", key, value]), ({"add": value}, ["INCRBY", key, value])])
        if kind == 1:
            return self.random.choice([({"push": value}, ["RPUSH", key, value]), ("pop", ["LPOP", key])])
        source, target = self.random.sample(range(3), 2)
        transfer = {"from": source, "to": target, "amount": value}
        source, target, method = f"{key}{source}", f"{key}{target}", self.random.choice(["script", "multi", "watch"])
        if method == "script":
            return {"transfer": transfer}, ["EVAL", TRANSFER, 1, source, target, value]
        commands = [["DECRBY", source, value], ["INCRBY", target, value]]
        if method == "watch":
            self.connection.ask("WATCH", source, target)
            old = transfer["watched"] = numbers(self.connection.ask("MGET", source, target))
            commands = [["SET", source, old[0] - value], ["SET", target, old[1] + value]]
        for command in [["MULTI"], *commands]:
            self.connection.ask(*command)
        return {"transfer": transfer}, ["EXEC"]

    def execute(self, number, writes, timeout):
        """Runs and records one operation. Returns true if it succeeded."""
        key, start_us, action, reply, is_unknown = f"s:{{{number}}}", time.monotonic_ns() // 1000, None, None, False
        try:
            node = self.random.choice(self.cluster.nodes[:])
            self.connection = self.connection or Connection(node.host, node.port, timeout)
            action, command = self.prepare(number % 3, key, writes)
            answer = self.connection.ask(*command)
            reply = None if command == ["EXEC"] and not answer else numbers(answer)
        except OSError:
            is_unknown = True
        except Refusal as error:
            is_unknown = str(error).startswith(("NOQUORUM", "TIMEOUT")) and not str(error).endswith("applied: no")
            if str(error).startswith(("ERR", "WRONGTYPE", "CROSSSLOT")):
                self.history.rejected.append(str(error))
        if reply is not None or (is_unknown and writes and action):
            times = {"start_us": start_us, "end_us": time.monotonic_ns() // 1000}
            self.history.records.append({"object": key, **times, "action": action, "reply": reply})
            self.history.unknown[number] += reply is None
        if self.connection and (reply is None or self.random.random() < 0.05):
            self.connection.close()
            self.connection = None
        return reply is not None


class Cluster:
    def __init__(self, folder, options):
        self.folder, self.fsync, self.random = folder, options.fsync, random.Random(options.seed)
        self.nodes, self.ports = [], []

    def api(self, method, path, body=None, node=None):
        """Returns the reply's body, or None if the request failed."""
        url = f"http://{(node or self.random.choice(self.nodes)).admin}{path}"
        request = urllib.request.Request(url, body and json.dumps(body).encode(), method=method)
        request.add_header("Content-Type", "application/json")
        with contextlib.suppress(OSError), urllib.request.urlopen(request, timeout=15) as reply:
            return reply.read()
        return None

    def demand(self, method, path, body=None, node=None):
        eventually(lambda: self.api(method, path, body, node) is not None, f"{method} {path}", 60, 0.5)

    def settle(self):
        """Waits until the nodes see each other and every group has three voters. Returns the leaders."""
        nodes, groups = {f"n{node.port}": node for node in self.nodes}, []

        def is_placed(group):
            voters = [member["voter"] and member["node"] in nodes for member in group["members"]]
            return group["leader"] in nodes and voters == [True] * 3

        def is_settled():
            groups[:] = json.loads(self.api("GET", KEYSPACE) or "{}").get("groups", [])
            return groups and all(map(is_placed, groups)) and self.has_met()

        eventually(is_settled, "every group has a leader and three voters", 60, 0.5)
        return [nodes[group["leader"]] for group in groups]

    def has_met(self):
        with contextlib.suppress(OSError):
            return all(met(node, self.nodes) for node in self.nodes)
        return False

    def join(self):
        self.ports.append(free_port(self.ports))
        name, seeds = f"n{self.ports[-1]}", [node.address for node in self.nodes]
        options = ["--node-id", name, "--data-dir", str(self.folder / name), "--fsync", self.fsync, "--threads", "1"]
        self.nodes.append(Node(seeds, options, self.ports[-1], self.folder / f"{name}.log"))

    def start_again(self, node):
        time.sleep(self.random.uniform(0, 2))
        self.nodes[self.nodes.index(node)] = node.again([])

    def kill(self, node):
        node.kill()
        self.start_again(node)

    def kill_all(self, _):
        for node in self.nodes:
            node.process.kill()
        for node in self.nodes:
            self.kill(node)

    def pause(self, node):
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(self.random.uniform(0.5, 5))
        node.process.send_signal(signal.SIGCONT)

    def restart(self, node):
        assert node.stop() == 0, node.log_tail()
        self.start_again(node)

    def join_and_leave(self, node):
        self.join()
        self.settle()
        self.demand("POST", f"/v1/members/n{node.port}/leave", node=node)
        eventually(lambda: not node.alive(), "the node leaves", 120, 0.2)
        self.nodes.remove(node)

    def replace_and_forget(self, node):
        node.kill()
        self.nodes.remove(node)
        self.join()
        self.demand("POST", f"/v1/members/n{node.port}/forget")

    def run_faults(self, seconds):
        """Applies each kind of fault in turn, usually to a leader."""
        end, counts = time.monotonic() + seconds, collections.Counter()
        faults = [self.kill, self.pause, self.restart, self.kill_all, self.join_and_leave, self.replace_and_forget]
        for fault in itertools.cycle([*faults, self.kill, self.pause]):
            time.sleep(self.random.uniform(0.5, 3))
            leaders = self.settle()
            if time.monotonic() >= end:
                break
            fault(self.random.choice(leaders if self.random.random() < 0.8 else self.nodes))
            counts[fault.__name__] += 1
        say("faults", dict(counts))


def record(cluster, history, options):
    for _ in range(3):
        cluster.join()
    eventually(cluster.has_met, "the cluster forms", 60, 0.2)
    cluster.demand("PUT", KEYSPACE, {"prefix": "s:", "mode": "strong", "shards": 2})
    stop = threading.Event()
    with ThreadPoolExecutor(options.clients) as pool:
        clients = [Client(cluster, history, f"{options.seed} {n}") for n in range(options.clients)]
        running = [pool.submit(client.work, options.rate / options.clients, stop) for client in clients]
        try:
            cluster.run_faults(options.seconds)
        finally:
            stop.set()
        for client in running:
            client.result()
    last = Client(cluster, history, options.seed)
    failed = sum(not last.execute(number, writes, 8) for number in list(history.unknown) for writes in (False, True))
    say("failed operations after the faults", failed, "0", failed == 0)


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--simulate", default="target/optimized/examples/simulate", help="the checker")
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--clients", type=int, default=8)
    parser.add_argument("--rate", type=float, default=150, help="operations per second of all clients")
    parser.add_argument("--fsync", default="always", choices=["always", "everysec", "os"])
    parser.add_argument("--seed", type=int, default=1)
    options = stage.parsed(parser)
    if not Path(options.simulate).is_file():
        parser.error(f"{options.simulate} is missing: run `cargo build --profile optimized --features sim --example simulate`")
    folder = Path(tempfile.mkdtemp(prefix="trellis-"))
    cluster, history, path = Cluster(folder, options), History(), folder / "history.jsonl"
    say("history and logs", folder)
    try:
        stage.part(record, cluster, history, options)
    finally:
        for node in cluster.nodes:
            node.kill()
    path.write_text("".join(json.dumps(line) + "\n" for line in history.records))
    say("unknown outcomes", history.unknown.total())
    say("valid requests rejected", history.rejected[:3], "none", not history.rejected)
    panics = sum(log.read_text().count("panicked") for log in folder.glob("*.log"))
    say("panics", panics, "0", panics == 0)
    result = subprocess.run([options.simulate, "--history", path], stdout=subprocess.PIPE, text=True, check=False)
    say("checker", result.stdout.strip(), "linearizable", result.returncode == 0)
    stage.finish()


main()
