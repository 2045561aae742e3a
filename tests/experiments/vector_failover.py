"""Loads random vectors into an HNSW index of a strong cluster, and kills its leader halfway.

An exact query must then find every acknowledged vector. Meanwhile, another client measures how long `GET` takes.
"""

import contextlib
import random
import struct
import threading
import time

import stage

# isort: split
from resp import Connection, Refusal, command
from strong_cluster import strong_mode

DIMENSIONS = 384
BATCH = 100
FAILOVER_SECONDS = 3
GET_P99_MS_MAX = 50


def connect(node):
    return contextlib.closing(Connection(node.host, node.port, 60))


def measure_gets(node, waits, done):
    with connect(node) as client:
        while not done.wait(0.002):
            start = time.monotonic()
            with contextlib.suppress(Refusal):
                client.ask("GET", "probe")
            waits.append((start, time.monotonic()))


def load(cluster, count):
    """Returns the acknowledged keys, and the times of the GETs outside the failover."""
    leader, follower, other = cluster.leader_first()
    rng, acknowledged, waits, done = random.Random(0), set(), [], threading.Event()
    numbers = struct.pack("<1000000f", *(rng.gauss(0, 1) for _ in range(1_000_000)))
    reader = threading.Thread(target=measure_gets, args=(other, waits, done), daemon=True)
    with connect(follower) as client:
        schema = f"v VECTOR HNSW 6 TYPE FLOAT32 DIM {DIMENSIONS} DISTANCE_METRIC COSINE"
        client.ask("FT.CREATE", "vectors", "PREFIX", 1, "doc:", "SCHEMA", *schema.split())
        reader.start()
        for first in range(0, count, BATCH):
            starts = {b"doc:%d" % n: 4 * rng.randrange(999_000) for n in range(first, first + BATCH)}
            client.send(b"".join(command("HSET", key, "v", numbers[at : at + 4 * DIMENSIONS]) for key, at in starts.items()))
            if first == count // BATCH // 2 * BATCH:
                killed = time.monotonic()
                leader.kill()
            acknowledged.update(key for key in starts if not isinstance(client.read(), Refusal))
        # The graphs are still being built.
        time.sleep(2 * FAILOVER_SECONDS)
    done.set()
    reader.join()
    return acknowledged, sorted(end - start for start, end in waits if end < killed or start > killed + FAILOVER_SECONDS)


def run(count):
    with strong_mode() as cluster:
        acknowledged, waits = load(cluster, count)
        query = f"*=>[KNN {count} @v $p HYBRID_POLICY ADHOC_BF]"
        options = ["NOCONTENT", "LIMIT", 0, count, "TIMEOUT", 4000, "DIALECT", 2, "PARAMS", 2, "p", b"AAAA" * DIMENSIONS]
        with connect(next(node for node in cluster.nodes if node.alive())) as client:
            missing = acknowledged - set(client.ask("FT.SEARCH", "vectors", query, *options)[1:])
    p99 = 1000 * stage.percentile(waits, 0.99)
    stage.say("acknowledged vectors", len(acknowledged), "nearly all", len(acknowledged) > 0.9 * count)
    stage.say("missing from an exact query", len(missing), "0", not missing)
    stage.say(f"p99 of {len(waits)} GETs outside the failover", f"{p99:.1f} ms", f"{GET_P99_MS_MAX} ms", p99 <= GET_P99_MS_MAX)


parser = stage.arguments(__doc__)
parser.add_argument("--vectors", type=int, default=100_000, help=f"a multiple of {BATCH}")
stage.part(run, stage.parsed(parser).vectors)
stage.finish()
