#!/usr/bin/env python3
"""Three nodes deliver jobs to an HTTP receiver, which measures lateness and counts missed, early and repeated jobs.

steady: no faults.
faults: a new node joins, another leaves, and a third is killed with kill -9 and stays down.
restart: all nodes are killed with kill -9 and restart from their data directories.
"""

import contextlib
import subprocess
import tempfile
import time

import stage
from stage import percentile, say
from webhooks import PAYLOAD, Receiver, create_jobs, now_ms, put_route

from cluster import Node, cli_bin, eventually, free_port, met

# The limit on p99 lateness of each part, in milliseconds.
PARTS = {"steady": 50, "faults": 3000, "restart": None}
# Longer than a lease plus the takeover delay, so that a repeat of the last job is counted.
DUPLICATE_WAIT_SECONDS = 7


def add_node(nodes, options, directory=None):
    name = f"node{len(nodes)}"
    flags = ["--node-id", name, "--threads", str(options.threads)]
    flags += ["--data-dir", f"{directory}/{name}"] if directory else []
    seeds = [node.address for node in nodes if node.alive()]
    nodes.append(Node(seeds, flags, free_port([node.port for node in nodes])))


@contextlib.contextmanager
def three_nodes(options, durable):
    nodes = []
    with tempfile.TemporaryDirectory() as directory:
        try:
            for _ in range(3):
                add_node(nodes, options, directory if durable else None)
            eventually(lambda: all(met(node, nodes) for node in nodes), "three nodes are ready", 30)
            yield nodes
        finally:
            for node in nodes:
                node.kill()


def kill(nodes, _options):
    nodes[0].kill()


def join(nodes, options):
    add_node(nodes, options)
    eventually(nodes[-1].ready, "the new node is ready", options.timeout, every=0.2)


def leave(nodes, options):
    with subprocess.Popen([cli_bin(), nodes[2].address, "leave", "node1"], stdout=subprocess.DEVNULL) as cli:
        try:
            eventually(lambda: cli.poll() is not None, "the node has left", options.timeout)
        finally:
            cli.kill()
    assert cli.returncode == 0, f"trellis-cli leave exited with {cli.returncode}"
    eventually(lambda: not nodes[1].alive(), "the node that left has exited", options.timeout)


def kill_all(nodes, options):
    for node in nodes:
        node.process.kill()
    for node in nodes:
        node.process.wait()
    for index, node in enumerate(nodes):
        nodes[index] = node.again([])
    eventually(lambda: all(met(node, nodes) for node in nodes), "all nodes are ready", options.timeout, every=0.2)


def report(part, deliveries, triggers):
    due = {PAYLOAD % n: trigger for n, trigger in enumerate(triggers)}
    first = {delivery.body: delivery.time_ms for delivery in reversed(deliveries)}
    assert first.keys() <= due.keys(), "a payload has changed"
    ids = {(delivery.body, delivery.headers["webhook-id"]) for delivery in deliveries}
    lateness = sorted(arrival - due[body] for body, arrival in first.items())
    errors = {
        "missed": len(due) - len(first),
        "early": sum(late < 0 for late in lateness),
        "repeats with a different delivery ID": len(ids) - len(first),
        "delivery IDs shared between jobs": len(ids) - len({delivery_id for _, delivery_id in ids}),
    }
    for name, count in errors.items():
        say(f"{part}: {name}", count, 0, count == 0)
    duplicates = len(deliveries) - len(first)
    say(f"{part}: duplicates", duplicates, *((0, duplicates == 0) if part == "steady" else ()))
    if lateness:
        p99, limit = percentile(lateness, 0.99), PARTS[part]
        say(f"{part}: median and maximum lateness", f"{percentile(lateness, 0.5):.1f} ms, {lateness[-1]:.1f} ms")
        say(f"{part}: p99 lateness", f"{p99:.1f} ms", *((f"at most {limit} ms", p99 <= limit) if limit else ()))
        latest = max(first, key=lambda body: first[body] - due[body])
        say(f"{part}: the most delayed job was due at", f"{(due[latest] - triggers[0]) / 1000:.1f} s")


def run(part, options):
    # The kill comes last because a leave is refused while a member is down.
    faults = {"steady": [], "faults": [join, leave, kill], "restart": [kill_all]}[part]
    with Receiver() as receiver, three_nodes(options, durable=part == "restart") as nodes:
        put_route(nodes[0], receiver.url)
        start_ms = now_ms() + options.lead * 1000

        def elapsed():
            return (now_ms() - start_ms) / 1000

        triggers = [start_ms + n * options.seconds * 1000 // options.jobs for n in range(options.jobs)]
        create_jobs(nodes, range(options.jobs), triggers.__getitem__)
        say(
            f"{part}: {options.jobs:,} jobs due over {options.seconds} s, created in",
            f"{options.lead + elapsed():.1f} s",
        )
        assert elapsed() < 0, "jobs were due before all were created; raise --lead"
        for index, fault in enumerate(faults, 1):
            time.sleep(max(0, options.seconds * index / (len(faults) + 1) - elapsed()))
            began = elapsed()
            stage.part(fault, nodes, options)
            span = f"from {began:.1f} s to {elapsed():.1f} s"
            say(f"{part}: {fault.__name__}", span, "starts while jobs are due", began < options.seconds)
        receiver.wait(options.jobs, max(0, options.seconds - elapsed()) + options.timeout)
        time.sleep(DUPLICATE_WAIT_SECONDS)
        report(part, receiver.take(), triggers)
        if stage.misses:
            say(f"{part}: logs", " ".join(str(node.log) for node in nodes))


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="the parts to run")
    parser.add_argument("--jobs", type=int, default=100_000, help="jobs per part")
    parser.add_argument("--seconds", type=int, default=60, help="the period over which the jobs are due")
    parser.add_argument("--lead", type=int, default=20, help="seconds allowed for creating the jobs")
    parser.add_argument("--timeout", type=int, default=30, help="seconds allowed for a fault, and for the last job")
    parser.add_argument("--threads", type=int, default=1, help="data threads per node")
    options = stage.parsed(parser)
    for part in options.parts:
        stage.part(run, part, options)
    stage.finish()


if __name__ == "__main__":
    main()
