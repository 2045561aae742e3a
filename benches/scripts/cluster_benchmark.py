"""Compares Trellis with Valkey, Valkey Cluster and memcached, and prints a Markdown table.

Figures are medians of alternating runs with 50 connections, 64-byte values and preloaded keys. CPU time covers all
server processes, including replication that continues after a run. Nodes have one thread unless a row says otherwise.
Valkey always replicates asynchronously. The Valkey programs, memcached, Node.js and Sidekiq are taken from PATH, and
NODE_PATH locates BullMQ. Exits with 1 if a request fails or a target is missed.
"""

import contextlib
import json
import os
import re
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import import_paths  # noqa: F401
import stage
from benchmark_clients import (
    COMMANDS,
    BullMQ,
    ContendedWatch,
    FullCache,
    OneConnection,
    SerialSidekiq,
    Sidekiq,
    TrellisBench,
    ValkeyBenchmark,
)
from benchmark_servers import (
    ask,
    cpu_seconds,
    is_replicated,
    memcached,
    output_of,
    own,
    trellis,
    trellis_strong,
    valkey,
    valkey_cluster,
    wait_until_idle,
)
from benchmark_workloads import blocked_workers, io_threads, long_script

from cluster import Node, bench_bin, eventually

COLUMNS = ("Case", "Baseline", "Trellis, per second", "Ratio", "Range", "CPU µs per request", "p99 ms")
CACHE_SIZE = "64mb"
COLLECTION_KEYS = 100_000
DISTANCE_NAME = "Three nodes, strong, 1 ms between nodes"
JOIN_NAME = "A node joins three"
JOIN_RATE = 2000
JOIN_SECONDS_MAX = 8
MEMORY_NAME = "Resident bytes per key"
MEMORY_BYTES_MAX = 96


def get_and_set(*ratios_min):
    workloads = (("GET", 1), ("SET", 1), ("GET", 16), ("SET", 16))
    return dict(zip(workloads, ratios_min or [None] * len(workloads), strict=True))


@dataclass
class Comparison:
    """Rows that share their servers. `workloads` maps a command and a pipeline depth to the target ratio, if any."""

    name: str
    start_trellis: Callable
    baseline: str
    start_baseline: Callable
    workloads: dict
    client: Callable = ValkeyBenchmark
    keys: int | None = None
    cpu_ratio_max: float | None = None

    def rows(self, pattern):
        for (command, pipeline), target in self.workloads.items():
            name = f"{self.name}, {command}" + (f", pipeline {pipeline}" if pipeline > 1 else "")
            if pattern.search(name):
                yield name, command, pipeline, target


def strong_comparisons():
    name, logged = "Three nodes, strong", partial(valkey, 2, "--appendonly", "yes")
    strong = partial(Comparison, name, trellis_strong, "2 replicas, AOF", logged)
    yield strong(get_and_set(0.95, 0.9, 1.2, None))
    leased, baseline = partial(trellis_strong, "--strong-reads", "lease"), ("2 replicas, AOF", logged)
    yield Comparison(f"{name}, leases", leased, *baseline, {("GET", 1): 1.0, ("GET", 16): 1.15})
    workloads = {("GET", 1): None, ("SET", 1): 0.9}
    yield Comparison(f"{name}, one connection", trellis_strong, *baseline, workloads, OneConnection)
    yield Comparison(f"{name}, leases, one connection", leased, *baseline, {("GET", 1): 0.85}, OneConnection)
    yield strong({("BullMQ jobs", 1): 0.9}, BullMQ)
    follower = partial(trellis_strong, is_follower_first=True)
    yield Comparison(f"{name}, via a follower", follower, "2 replicas, AOF", logged, {("BullMQ jobs", 1): 0.6}, BullMQ)
    yield strong({("Sidekiq jobs", 1): 0.8}, Sidekiq)
    yield strong({("Sidekiq with one thread, jobs", 1): 0.55}, SerialSidekiq)
    yield strong({("contended WATCH, commits", 1): 0.3}, ContendedWatch)
    ours = partial(trellis_strong, "--max-memory", CACHE_SIZE, "--eviction", "allkeys-lru")
    theirs = partial(logged, "--maxmemory", CACHE_SIZE, "--maxmemory-policy", "allkeys-lru")
    workloads = {("full cache", 1): 0.8, ("full cache", 16): 0.8}
    yield Comparison(name, ours, "2 replicas, AOF", theirs, workloads, FullCache)


def comparisons():
    one, three = partial(trellis, 1), partial(trellis, 3)
    single, replicated = ("Valkey", partial(valkey, 0)), ("2 replicas", partial(valkey, 2))
    yield Comparison("One node", one, *single, get_and_set(0.95, 0.95, 1.3, 1.3))
    pipelined = {("GET", 16): None, ("SET", 16): None}
    yield Comparison("One node, trellis-bench", one, *single, pipelined, TrellisBench)
    collections = {(command, 16): 1.0 if command == "EVALSHA" else 1.1 for command in COMMANDS}
    yield Comparison("One node", one, *single, collections, keys=COLLECTION_KEYS)
    queues = (("BullMQ jobs", BullMQ), ("Sidekiq jobs", Sidekiq))
    for name, client in queues:
        yield Comparison("One node", one, *single, {(name, 1): 1.0}, client)
    yield Comparison("Three nodes", three, *replicated, get_and_set(0.85, 0.85, 0.9, 1.0))
    for name, client in queues:
        yield Comparison("Three nodes", three, *replicated, {(name, 1): None}, client)
    local, quorum = partial(three, "--read-from", "local"), partial(three, "--consistency", "quorum")
    yield Comparison("Three nodes, local reads", local, *replicated, {("GET", 1): None, ("GET", 16): None})
    yield Comparison("Three nodes, quorum", quorum, *replicated, {("SET", 16): 0.75, ("INCR", 16): 0.5})
    yield from strong_comparisons()
    client = partial(TrellisBench, flags=["--cluster"])
    yield Comparison("Three nodes, cluster client", three, "Valkey Cluster", valkey_cluster, get_and_set(), client)
    ours, client = partial(one, "--memcached-port", "0"), partial(TrellisBench, protocol="memcached")
    yield Comparison("One node, memcached protocol", ours, "memcached", memcached, get_and_set(), client)
    for name, start in (("One node", one), ("Three nodes", three)):
        ours = partial(start, "--threads", "2")
        yield Comparison(f"{name}, 2 threads", ours, "1 thread", start, get_and_set(), cpu_ratio_max=1.25)
    ours = partial(one, "--threads", "2")
    yield Comparison("One node, 2 threads", ours, "1 thread", one, {("BullMQ jobs", 1): None}, BullMQ)
    # Valkey counts its main thread.
    for name, start, count in (("One node", one, "4"), ("Valkey", single[1], "5")):
        threaded, is_ours = partial(start, "--io-threads", count), start is one
        threads = partial(Comparison, f"{name}, 4 I/O threads", threaded, "1 thread", start)
        yield threads({("GET", 1): None, ("GET", 16): None})
        yield threads({("BullMQ jobs", 1): 0.9 if is_ours else None}, BullMQ)


def measure(nodes, client, command, pipeline, requests):
    before = cpu_seconds(nodes)
    result = client.run(command, pipeline, requests)
    wait_until_idle(nodes)
    for node in nodes:
        assert node.alive(), f"a server exited\n{node.log_tail()}"
    return {**result, "cpu_us": (cpu_seconds(nodes) - before) / requests * 1e6}


def summarize(runs):
    return {field: statistics.median(run[field] for run in runs) for field in runs[0]} | {"runs": runs}


def alternate(sides, command, pipeline, options):
    """Measures two sides in turns. A warm-up finds how many requests each serves in the time of one run."""
    warm_up = 1_000 if command.endswith(("jobs", "commits")) else 10_000 if pipeline == 1 else 80_000
    requests = [max(warm_up, int(side(command, pipeline, warm_up)["rate"] * options.seconds)) for side in sides]
    runs = [], []
    for turn in range(options.rounds):
        for index in (1, 0) if turn % 2 else (0, 1):
            runs[index].append(sides[index](command, pipeline, requests[index]))
    return map(summarize, runs)


def print_cells(*cells):
    print(f"| {' | '.join(cells)} |", flush=True)


class Table:
    """Prints each row as it arrives, and keeps the JSON file up to date."""

    def __init__(self, options):
        programs = filter(shutil.which, (options.bin, "valkey-server", "memcached"))
        versions = [output_of(program, "--version").partition(" sha=")[0].strip() for program in programs]
        setup = f"{', '.join(versions)}; {len(os.sched_getaffinity(0))} cores"
        self.setup = f"{setup}; medians of {options.rounds} runs of about {options.seconds:g} s"
        self.path, self.rows = options.json, []
        print(f"{self.setup}.\nCPU time and p99 are given as Trellis / baseline.\n")
        print_cells(*COLUMNS)
        print_cells(*["---"] * 2, *["---:"] * (len(COLUMNS) - 2))

    def add(self, row, ours, theirs):
        name, baseline = row
        ratios = [a["rate"] / b["rate"] for a, b in zip(ours["runs"], theirs["runs"], strict=True)]
        ratio = statistics.median(ratios)
        pairs = (f"{ours[field]:.2f} / {theirs[field]:.2f}" for field in ("cpu_us", "p99_ms"))
        spread = f"{min(ratios):.2f}-{max(ratios):.2f}"
        print_cells(name, baseline, f"{ours['rate']:,.0f}", f"{ratio:.2f}", spread, *pairs)
        self.rows.append({"name": name, "baseline": baseline, "ratios": ratios, "ours": ours, "theirs": theirs})
        if self.path:
            self.path.write_text(json.dumps({"setup": self.setup, "rows": self.rows}, indent=2) + "\n")
        return ratio


def compare(stack, comparison, table, options):
    rows, sides = list(comparison.rows(options.only)), []
    for start in (comparison.start_trellis, comparison.start_baseline):
        nodes = start(stack=stack)
        client = comparison.client(stack, nodes[0], comparison.keys or options.keys)
        client.preload([command for _, command, _, _ in rows])
        wait_until_idle(nodes)
        sides.append(partial(measure, nodes, client))
    for name, command, pipeline, ratio_min in rows:
        ours, theirs = alternate(sides, command, pipeline, options)
        ratio, cpu_ratio = table.add((name, comparison.baseline), ours, theirs), ours["cpu_us"] / theirs["cpu_us"]
        if ratio_min and ratio < ratio_min:
            stage.misses.append(f"{name}: {ratio:.2f}, target {ratio_min}")
        if "hit_ratio" in ours:
            figures = f"{ours['hit_ratio']:.1%}; Valkey {theirs['hit_ratio']:.1%}"
            stage.say("  hit ratio", figures, "within 2 points", ours["hit_ratio"] >= theirs["hit_ratio"] - 0.02)
        if comparison.cpu_ratio_max and cpu_ratio > comparison.cpu_ratio_max:
            stage.misses.append(f"{name}: {cpu_ratio:.2f} times the CPU time, target {comparison.cpu_ratio_max}")


def bytes_per_key(start, keys):
    with contextlib.ExitStack() as stack:
        (node,) = start(stack=stack)
        empty = node.resident_bytes()
        TrellisBench(stack, node, keys).preload()
        wait_until_idle([node])
        assert ask(node, "DBSIZE") == keys, "keys are missing"
        return (node.resident_bytes() - empty) / keys


def memory(options):
    ours, theirs = (bytes_per_key(start, options.memory_keys) for start in (partial(trellis, 1), partial(valkey, 0)))
    what, figures = f"{MEMORY_NAME}, {options.memory_keys:,} keys", f"{ours:.0f}; Valkey {theirs:.0f}"
    stage.say(what, figures, f"at most {MEMORY_BYTES_MAX}", ours <= MEMORY_BYTES_MAX)


def time_join(stack, nodes):
    start = time.monotonic()
    nodes = [*nodes, own(stack, Node([nodes[0].address]))]
    eventually(lambda: is_replicated(nodes), "the new node has its data", 120, 0.25)
    return time.monotonic() - start


def measure_join(keys):
    """The duration of a join is not known in advance, so p99 is the median over one-second windows."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        nodes = trellis(3, stack=stack)
        client = TrellisBench(stack, nodes[0], keys)
        client.preload()
        wait_until_idle(nodes)

        def window():
            report = client.bench("-m", "get:80,set:20", "--rate", JOIN_RATE, "--duration", "1s", "--warm-up", "50ms")
            assert report["commands"]["get"]["misses"] == 0, "preloaded keys are missing"
            return report["latency_us"]["p99"] / 1000

        before = [window() for _ in range(3)]
        joining = pool.submit(time_join, stack, nodes)
        during = [window()]
        while not joining.done():
            during.append(window())
        return {
            "seconds": joining.result(),
            "p99_before_ms": statistics.median(before),
            "p99_during_ms": statistics.median(during),
        }


def join(options):
    result = summarize([measure_join(options.join_keys) for _ in range(options.rounds)])
    seconds, before, during = result["seconds"], result["p99_before_ms"], result["p99_during_ms"]
    figures = f"{seconds:.1f} s; p99 at {JOIN_RATE:,} requests/s is {during:.2f} ms, and {before:.2f} ms before"
    what = f"{JOIN_NAME} with {options.join_keys:,} keys"
    stage.say(what, figures, f"at most {JOIN_SECONDS_MAX} s", seconds <= JOIN_SECONDS_MAX)


def distance(_options):
    """Valkey's reads involve no replica, so the baseline is a PING of the same node."""
    if os.geteuid() != 0:
        return print(f"{DISTANCE_NAME}: skipped, because it needs root")
    script = Path(__file__).resolve().parents[2] / "tests" / "experiments" / "strong_reads.py"
    if subprocess.run([sys.executable, script, "distance"], check=False).returncode:
        stage.misses.append(DISTANCE_NAME)
    return None


def row_pattern(text):
    try:
        return re.compile(text, re.IGNORECASE)
    except re.error as error:
        raise ValueError from error


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--only", type=row_pattern, default=".", metavar="REGEX", help="selects rows by name")
    parser.add_argument("--rounds", type=int, default=5, help="runs per server and row")
    parser.add_argument("--seconds", type=float, default=1, help="approximate duration of a run")
    parser.add_argument("--keys", type=int, default=200_000, help="keys in the throughput rows")
    parser.add_argument("--join-keys", type=int, default=1_000_000, help="keys when a node joins")
    parser.add_argument("--memory-keys", type=int, default=5_000_000, help="keys when memory is measured")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows and their runs to this file")
    options = stage.parsed(parser)
    if min(options.rounds, options.seconds, options.keys, options.join_keys, options.memory_keys) <= 0:
        parser.error("--rounds, --seconds and the numbers of keys must be positive")
    for program in (options.bin, bench_bin(), "valkey-server", "valkey-benchmark", "valkey-cli"):
        if not shutil.which(program):
            parser.error(f"{program} was not found; benches/cluster.sh builds or installs it")
    selected = [comparison for comparison in comparisons() if any(comparison.rows(options.only))]
    parts = {MEMORY_NAME: memory, JOIN_NAME: join, "Blocked workers": blocked_workers, "Long script": long_script}
    parts["CPU time with 4 I/O threads"] = io_threads
    parts[DISTANCE_NAME] = distance
    others = [part for name, part in parts.items() if options.only.search(name)]
    if not selected and not others:
        parser.error("--only matches no row")

    table = Table(options)
    for comparison in selected:
        with contextlib.ExitStack() as stack:
            stage.part(compare, stack, comparison, table, options)
    print()
    for part in others:
        stage.part(part, options)
    stage.finish()


if __name__ == "__main__":
    main()
