#!/usr/bin/env python3
"""kill -9 of all nodes of three at once under load at quorum, again and again; they return without seeds, from their data directories.

Clients record what they ask and are told, and go on throughout. In the end every key is read through each node: nothing acknowledged may be lost, nothing deleted or
expired may be back, nothing counted twice. The processes end, the machine does not: what a power cut does is tested where disks can be made to lose data
(`cargo test --lib disk::`)."""

import collections
import multiprocessing
import random
import tempfile
import threading
import time
from pathlib import Path

import stage
from cluster import Node, eventually, free_port, met
from resp import Connection, command
from stage import say

import history

WRONG = ("lost", "stale reads", "backward reads", "resurrected", "increments lost", "increments counted twice", "gone too soon", "outlived its deadline", "values from nowhere")


def started(places, seeds, options):
    """Nodes at these ports and directories, all at once."""
    nodes = [None] * len(places)

    def start(at):
        port, folder = places[at]
        node_options = ["--data-dir", str(folder / "data"), "--fsync", options.fsync, "--consistency", "quorum", "--heartbeat-interval", "200", "--failure-timeout", "1000"]
        nodes[at] = Node(seeds if at else [], node_options, port, folder / "log")

    threads = [threading.Thread(target=start, args=(at,)) for at in range(len(places))]
    for thread in threads:
        thread.start()
        if seeds:
            # The first founds the cluster that the others join.
            thread.join()
    for thread in threads:
        thread.join()
    if None in nodes:
        raise AssertionError("a node did not start: " + "; ".join(str(folder / "log") for _, folder in places))
    return nodes


def whole(nodes):
    return all(met(node, nodes) and node.status()["under_replicated_partitions"] == 0 for node in nodes)


def takes_writes(node):
    try:
        return Connection(node.host, node.port, 3).ask("SET", "probe", 1) == "OK"
    except Exception:  # Refused, or not there yet.
        return False


def judge(nodes, clients):
    reports = [client.report() for client in clients]
    records = [record for report in reports for record in report[0]]
    keys, found = history.finals(records), collections.Counter()
    for node in nodes:
        begun = time.monotonic()
        replies = Connection(node.host, node.port, 30).pipelined([command("GET", key) for key in keys], 200)
        values, ended = dict(zip(keys, replies)), time.monotonic()
        found += history.check_finals(records, values)
        records += [history.Record("final read", key, begun, ended, value, history.DONE) for key, value in values.items() if not key.startswith("c:")]
    wrong, seen = history.check(records)
    found += wrong
    say("operations, done / not done / of unknown outcome", " / ".join(f"{sum(r.outcome == o for r in records):,}" for o in (history.DONE, history.NOT_DONE, history.UNKNOWN)))
    say("acknowledged writes", f"{sum(count for kind, count in seen.items() if kind.split()[0] in ('write', 'add', 'count', 'delete')):,}")
    for what in WRONG:
        say(what, found[what], "0", found[what] == 0)


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--fsync", default="always", choices=["always", "everysec", "os"])
    parser.add_argument("--clients", type=int, default=6)
    parser.add_argument("--rate", type=float, default=300, help="operations a second and client")
    parser.add_argument("--seed", type=int, default=1)
    options = stage.parsed(parser)
    dice, folder, ports = random.Random(options.seed), Path(tempfile.mkdtemp(prefix="trellis-")), []
    for _ in range(3):
        ports.append(free_port(ports))
    places = [(port, folder / str(port)) for port in ports]
    for _, place in places:
        place.mkdir()
    nodes, stop = started(places, [f"127.0.0.1:{ports[0]}"], options), multiprocessing.Event()
    try:
        eventually(lambda: whole(nodes), "three nodes have met", 60)
        clients = [history.Client(n, options.clients, [("127.0.0.1", port) for port in ports], options.rate, stop) for n in range(options.clients)]
        for client in clients:
            client.start()
        until_writes, until_whole = [], []
        for _ in range(options.rounds):
            time.sleep(dice.uniform(0.5, 2.5))
            for node in nodes:
                node.process.kill()
            for node in nodes:
                node.process.wait()
            began = time.monotonic()
            nodes = started(places, [], options)
            eventually(lambda: takes_writes(nodes[0]), "writes at quorum are taken again", 60)
            until_writes.append(time.monotonic() - began)
            # Every other time they are killed again before they are done.
            if dice.random() < 0.5:
                eventually(lambda: whole(nodes), "everything has its copies again", 60)
                until_whole.append(time.monotonic() - began)
        eventually(lambda: whole(nodes), "everything has its copies again", 60)
        stop.set()
        say(f"kill -9 of all three at --fsync {options.fsync}", f"{options.rounds} times")
        say("seconds until writes at quorum are taken, median and worst", f"{sorted(until_writes)[len(until_writes) // 2]:.1f}, {max(until_writes):.1f}")
        say("seconds until everything has its copies, worst", f"{max(until_whole, default=0):.1f}")
        stage.part(judge, nodes, clients)
    finally:
        stop.set()
        for node in nodes:
            node.kill()
    stage.finish()


main()
