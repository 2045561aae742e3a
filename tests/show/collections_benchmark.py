#!/usr/bin/env python3
"""Measures the data types, with one thread per server.

rates: requests per second and server CPU time compared with Valkey, by valkey-benchmark with a pipeline of 16.
memory: growth of resident memory compared with Valkey, for collections of 10 and of 100,000 elements.
large: for one large hash, the bytes that an HSET replicates and the stall of other keys while it is copied and deleted.
strings: GET, SET and memory per string compared with the binary given by --old.
"""

import contextlib
import csv
import functools
import multiprocessing
import os
import subprocess
import time
from statistics import median
from unittest import mock

import stage
from resp import Connection, Refusal, command
from servers import redis_server
from stage import say

from cluster import Node, cluster, eventually

ONE_THREAD = ("--threads", "1")
KEY = b"key:%012d"
SCRIPT = "return redis.call('INCR', KEYS[1])"
# A round runs these in order, so that HGET and LPOP find elements.
COLLECTION_LOADS = (
    "HSET hash element:__rand_int__ xxx",
    "HGET hash element:__rand_int__",
    "LPUSH list xxx",
    "LPOP list",
    "SADD set element:__rand_int__",
    "ZADD zset __rand_int__ element:__rand_int__",
    "XADD stream * field xxx",
    "EVALSHA {sha} 1 counter:__rand_int__",
)
STRING_LOADS = ("SET key:__rand_int__ xxx", "GET key:__rand_int__")
# For each type: the command that adds elements, how many one request may add, and the arguments for element n.
TYPES = {
    "hash": ("HSET", 100, lambda n: (b"field:%07d" % n, b"value:%07d" % n)),
    "list": ("RPUSH", 100, lambda n: (b"value:%07d" % n,)),
    "set": ("SADD", 100, lambda n: (b"member:%07d" % n,)),
    "zset": ("ZADD", 100, lambda n: (n * 7919 % 100_003, b"member:%07d" % n)),
    "stream": ("XADD", 1, lambda n: (b"*", b"field", b"value:%07d" % n)),
    "string": ("SET", 1, lambda _: (b"x" * 64,)),
}


@contextlib.contextmanager
def running(server):
    try:
        yield server
    finally:
        server.kill()


def trellis(binary, seeds=()):
    with mock.patch.dict(os.environ, TRELLIS_BIN=binary):
        return running(Node(seeds, ONE_THREAD))


def valkey(options):
    return running(redis_server(options.valkey))


def connect(server):
    return contextlib.closing(Connection(server.host, server.port, 60))


def send(server, *requests):
    with connect(server) as connection:
        replies = connection.pipelined(requests, 100)
    if error := next((reply for reply in replies if isinstance(reply, Refusal)), None):
        raise RuntimeError(error)
    return replies


def filling(kind, keys, size):
    """The requests that create `keys` keys of `size` elements each."""
    name, batch, element = TYPES[kind]
    requests = []
    for first in range(0, size, batch):
        arguments = [part for n in range(first, min(first + batch, size)) for part in element(n)]
        requests.append(command(name, KEY % 0, *arguments))
    return [request.replace(KEY % 0, KEY % n) for n in range(keys) for request in requests]


def benchmark(server, load, options):
    """Returns requests per second, and the server's CPU nanoseconds per request."""
    arguments = ["-h", server.host, "-p", server.port, "-n", options.requests, "-r", options.range, "-P", 16, "--csv"]
    before = server.cpu_seconds()
    done = subprocess.run(
        [options.benchmark, *map(str, arguments), *load.split()], capture_output=True, text=True, check=False
    )
    if done.returncode:
        raise RuntimeError(f"{load}: {done.stderr}")
    (row,) = csv.DictReader(done.stdout.splitlines())
    return float(row["rps"]), (server.cpu_seconds() - before) / options.requests * 1e9


def compare_rates(servers, loads, rival, options):
    loads = [load for load in loads if not options.commands or load.split()[0] in options.commands]
    runs = {(load, server): [] for load in loads for server in servers}
    for turn in range(options.rounds + 1):
        for load in loads:
            for server in servers[:: -1 if turn % 2 else 1]:
                runs[load, server].append(benchmark(server, load, options))
    for load in loads:
        (ours, our_cpu), (theirs, their_cpu) = (zip(*runs[load, server][1:]) for server in servers)
        name, ratio, rounds = load.split()[0], median(ours) / median(theirs), [a / b for a, b in zip(ours, theirs)]
        goal = 0.8 if name == "EVALSHA" else 1.0
        result = (
            f"{ratio:.2f} ({min(rounds):.2f} to {max(rounds):.2f}): {median(ours):,.0f} / {median(theirs):,.0f}; "
            f"CPU ns {median(our_cpu):,.0f} / {median(their_cpu):,.0f}"
        )
        say(f"{name} per second, over {rival}", result, f"at least {goal}", ratio >= goal)


def settled_bytes(server):
    """Resident memory once it stops changing, or after 3 s."""
    last = server.resident_bytes()
    for _ in range(10):
        time.sleep(0.3)
        previous, last = last, server.resident_bytes()
        if last == previous:
            break
    return last


def compare_memory(start_rival, kind, size, goal, options):
    keys, results = max(1, options.elements // size), []
    requests = filling(kind, keys, size)
    for start in (functools.partial(trellis, options.bin), start_rival):
        with start() as server:
            # The first request loads the command's code, which is not data.
            send(server, requests[0], command("DEL", KEY % 0))
            empty = settled_bytes(server)
            send(server, *requests)
            results.append(max(1, settled_bytes(server) - empty) / (keys * size))
    ours, theirs = results
    ratio = round(ours / theirs, 2)
    what = "string" if kind == "string" else f"element of a {kind} of {size:,}"
    say(f"resident bytes per {what}", f"{ratio:.2f}: {ours:.1f} / {theirs:.1f}", f"at most {goal}", ratio <= goal)


def rates(options):
    with trellis(options.bin) as ours, valkey(options) as theirs:
        for server in (ours, theirs):
            sha = send(server, command("SCRIPT", "LOAD", SCRIPT))[0].decode()
        compare_rates([ours, theirs], [load.format(sha=sha) for load in COLLECTION_LOADS], "Valkey", options)


def memory(options):
    for kind in options.types:
        for size in (10, min(100_000, options.elements)):
            compare_memory(functools.partial(valkey, options), kind, size, 1.1, options)


def strings(options):
    if not options.old:
        say("strings", "skipped without --old")
        return
    with trellis(options.bin) as ours, trellis(options.old) as theirs:
        compare_rates([ours, theirs], STRING_LOADS, "the old binary", options)
    compare_memory(functools.partial(trellis, options.old), "string", 1, 1.0, options)


def probe(address, request, pipe):
    """Repeats a request until the pipe is readable, then reports the highest latency in milliseconds."""
    connection, longest = Connection(*address), 0
    connection.ask(*request)
    pipe.send("ready")
    while not pipe.poll():
        start = time.perf_counter()
        connection.ask(*request)
        longest = max(longest, time.perf_counter() - start)
        time.sleep(0.0002)
    pipe.send(longest * 1000)


@contextlib.contextmanager
def probing(node, stalls, *request):
    """Appends the highest latency during the block to `stalls`. The probe is a process, to avoid Python's lock."""
    ours, theirs = multiprocessing.Pipe()
    process = multiprocessing.Process(target=probe, args=((node.host, node.port), request, theirs))
    process.start()
    theirs.close()
    try:
        ours.recv()
        yield
        ours.send("stop")
        stalls.append(ours.recv())
    finally:
        process.kill()
        process.join()


def large_round(requests, stalls, options):
    """Copies the hash to a joining node, changes it and deletes it. Returns the bytes that the change replicates."""
    key = KEY % 0
    # The hash tag gives the other key the same coordinator as the hash.
    other = b"{%s}other" % key
    with cluster(1, *ONE_THREAD) as (source,), contextlib.ExitStack() as stack:
        send(source, *requests, command("SET", other, "value"))
        with probing(source, stalls["idle"], "GET", other):
            time.sleep(1.5)
        with probing(source, stalls["sending the hash"], "GET", other):
            target = stack.enter_context(trellis(options.bin, [source.address]))
            # A joining node has no keys to serve yet. PING runs on the same thread as its store.
            with probing(target, stalls["receiving the hash (PING)"], "PING"):
                eventually(lambda: target.metrics()["trellis_values_fetched_total"], "the hash is copied", 60, 0.25)
        nodes = (source, target)
        eventually(lambda: not any(node.status()["under_replicated_partitions"] for node in nodes), "two copies", 60)

        def sent():
            names = ("trellis_replication_bytes_total", "trellis_value_chunk_bytes_total")
            return sum(node.metrics()[name] for node in nodes for name in names)

        before = sent()
        send(source, command("HSET", key, "field:0000001", "another value"))
        eventually(lambda: any(node.metrics()["trellis_deltas_applied_total"] for node in nodes), "the delta arrives")
        replicated = sent() - before
        with probing(source, stalls["deleting the hash"], "GET", other):
            assert send(source, command("DEL", key)) == [1]
            time.sleep(1.5)
    return replicated


def large(options):
    stalls = {phase: [] for phase in ("idle", "sending the hash", "receiving the hash (PING)", "deleting the hash")}
    requests = filling("hash", 1, options.fields)
    replicated = max(large_round(requests, stalls, options) for _ in range(options.copies))
    what = f"record bytes per replica, HSET on {options.fields:,} fields"
    say(what, f"{replicated:.0f}", "under 300", 0 < replicated < 300)
    for phase, values in stalls.items():
        goal = () if phase == "idle" else ("median under 5", median(values) < 5)
        say(f"longest request in ms while {phase}", ", ".join(f"{value:.1f}" for value in values), *goal)


def main():
    parts = {"rates": rates, "memory": memory, "large": large, "strings": strings}
    kinds = [kind for kind in TYPES if kind != "string"]
    names = [load.split()[0] for load in COLLECTION_LOADS + STRING_LOADS]
    parser = stage.arguments(__doc__)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts), help="the parts to run")
    parser.add_argument("--valkey", default="valkey-server", help="the server to compare with")
    parser.add_argument("--benchmark", default="valkey-benchmark", help="the load generator")
    parser.add_argument("--old", help="strings: an older trellis binary")
    parser.add_argument("--commands", nargs="+", choices=names, help="only these; a read needs the write before it")
    parser.add_argument("--rounds", type=int, default=5, help="measured rounds, after one warm-up")
    parser.add_argument("--requests", type=int, default=400_000, help="requests per run")
    parser.add_argument("--range", type=int, default=100_000, help="distinct fields, members or keys in a run")
    parser.add_argument("--types", nargs="+", choices=kinds, default=kinds, help="memory: the types to measure")
    parser.add_argument("--elements", type=int, default=1_000_000, help="total elements per memory measurement")
    parser.add_argument("--fields", type=int, default=1_000_000, help="large: fields of the hash, at least 5,000")
    parser.add_argument("--copies", type=int, default=3, help="large: how often the hash is copied and deleted")
    options = stage.parsed(parser)
    for name in options.parts:
        stage.part(parts[name], options)
    stage.finish()


if __name__ == "__main__":
    main()
