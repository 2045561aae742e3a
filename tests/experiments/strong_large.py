"""Large requests on three nodes: BullMQ backlogs, slow commands, a conversion under writes, and a failover after them.

Needs Node.js and BullMQ, which NODE_PATH locates.
"""

import contextlib
import itertools
import json
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import stage

# isort: split
from resp import Connection, Refusal, command, load, read_back
from strong_cluster import strong_cluster

from cluster import eventually

CHILDREN, JOBS, KEYS = 20_000, 200_000, 1_000_000


def connect(node):
    return Connection(node.host, node.port, 120)


def idle_terms(cluster):
    eventually(lambda: all(group["idle"] for group in cluster.groups()), "all groups are idle", 60, 0.25)
    return [group["term"] for group in cluster.groups()]


def timed(action, *arguments):
    start = time.monotonic()
    action(*arguments)
    return time.monotonic() - start


@contextlib.contextmanager
def writers(nodes, prefix, what, seconds_max):
    """Adds keys and increments a counter through each node. Reports errors, the longest wait and lost writes."""
    stop = threading.Event()

    def write(name, node):
        client, errors, longest, pairs = connect(node), [], 0, []
        for n in itertools.count():
            pairs.append((f"{prefix}new:{name}:{n}", b"%d" % n))
            start = time.monotonic()
            replies = client.pipelined([command("SET", *pairs[-1]), command("INCR", f"{prefix}counter:{name}")])
            longest = max(longest, time.monotonic() - start)
            errors += [reply for reply in replies if isinstance(reply, Refusal)]
            if stop.is_set():
                return errors, longest, [*pairs, (f"{prefix}counter:{name}", b"%d" % len(pairs))]

    with ThreadPoolExecutor(len(nodes)) as pool:
        results = pool.map(write, itertools.count(), nodes)
        try:
            yield
            time.sleep(1)
        finally:
            stop.set()
        errors, waits, pairs = zip(*results, strict=True)
    errors, pairs = list(itertools.chain(*errors)), list(itertools.chain(*pairs))
    lost = sum(read_back(nodes[0].host, nodes[0].port, pairs))
    stage.say(f"{what}: error replies", f"{len(errors)} {errors[:1]}", 0, not errors)
    stage.say(f"{what}: lost writes", f"{lost} of {len(pairs)}", 0, not lost)
    stage.say(f"{what}: longest wait", f"{max(waits):.2f} s", f"{seconds_max} s", max(waits) <= seconds_max)


def bullmq():
    with strong_cluster("--max-memory", "2gb", prefix="bull:") as cluster:
        terms, leader = idle_terms(cluster), cluster.leader()
        follower = cluster.nodes[leader - 1]
        script = ["node", Path(__file__).with_name("backlog_bullmq.mjs"), *map(str, (follower.port, CHILDREN, JOBS))]
        seconds = json.loads(subprocess.run(script, stdout=subprocess.PIPE, check=True).stdout)
        stage.say(f"BullMQ: a flow of {CHILDREN:,} children", f"{seconds['flow']:.1f} s")
        stage.say(f"BullMQ: draining {JOBS:,} jobs", f"{seconds['drain']:.1f} s")
        elections = idle_terms(cluster)[0] - terms[0]
        stage.say("BullMQ: elections", elections, 0, not elections)
        with writers([follower], "bull:", "kill -9 of the leader", 1.5):
            time.sleep(1)
            cluster.nodes[leader].kill()
            time.sleep(2)


def slow_commands():
    with strong_cluster("--max-memory", "2gb", prefix="s:") as cluster:
        terms, client = idle_terms(cluster), connect(cluster.nodes[cluster.leader() - 1])
        members = ([word for n in range(start, start + 1000) for word in (n, n)] for start in range(0, KEYS, 1000))
        client.pipelined([command("ZADD", "s:members", *words) for words in members], 10)
        client.ask("SET", "s:string", "x" * 12_000)
        copies = [command("MULTI"), *(command("COPY", "s:string", f"s:copy:{n}") for n in range(5000))]
        with writers(cluster.nodes, "cache:", "other keys meanwhile", 1):
            seconds = timed(client.ask, "ZUNIONSTORE", "s:union", 1, "s:members")
            stage.say(f"ZUNIONSTORE of {KEYS:,} members", f"{seconds:.2f} s")
            client.pipelined(copies)
            stage.say("5,000 copies of 12 kB in a transaction", f"{timed(client.ask, 'EXEC'):.2f} s")
        stored = client.ask("ZCARD", "s:union"), client.ask("EXISTS", *(f"s:copy:{n}" for n in range(5000)))
        stage.say("slow commands: members and copies", stored, (KEYS, 5000), stored == (KEYS, 5000))
        elections = idle_terms(cluster)[0] - terms[0]
        stage.say("slow commands: elections", elections, 0, not elections)


def conversion():
    with strong_cluster("--max-memory", "2gb") as cluster:
        node, pairs = cluster.nodes[0], [(f"app:{n}", b"%064d" % n) for n in range(KEYS)]
        load(node.host, node.port, pairs)
        with writers(cluster.nodes, "cache:", "during KEYS *", 1):
            listing = ["redis-cli", "-p", str(node.port), "keys", "app:*"]
            listed = subprocess.run(listing, capture_output=True, check=True).stdout.count(b"\n")
        stage.say("KEYS *: keys listed", listed, KEYS, listed == KEYS)
        with writers(cluster.nodes, "app:", "conversion", 2):
            seconds = timed(lambda: cluster.create_keyspace(prefix="app:", convert=True))
        lost = sum(read_back(node.host, node.port, pairs))
        stage.say(f"conversion: {KEYS:,} keys", f"{seconds:.1f} s, {lost} lost", "none lost", not lost)


parts = {run.__name__: run for run in (bullmq, slow_commands, conversion)}
parser = stage.arguments(__doc__)
parser.add_argument("--only", choices=parts, help="run one part")
options = stage.parsed(parser)
for name in [options.only] if options.only else parts:
    stage.part(parts[name])
stage.finish()
