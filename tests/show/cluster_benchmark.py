"""Compares Trellis with Valkey, Valkey Cluster and memcached, and prints a Markdown table.

Figures are medians of alternating runs with 50 connections, 64-byte values and preloaded keys. CPU time covers all
server processes, including replication that continues after a run. Cluster nodes have one thread unless a row says
otherwise. Valkey always replicates asynchronously. The Valkey programs and memcached are taken from PATH.
Exits with 1 if a request fails or a target is missed.
"""

import contextlib
import csv
import json
import os
import re
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import stage

# isort: split
import servers
from resp import Connection

from cluster import Node, bench_bin, cluster, eventually, met

LOAD = ("-c", 50, "-d", 64)
ONE_THREAD, TWO_THREADS = ("--threads", "1"), ("--threads", "2")
GET_AND_SET = (("get", 1), ("set", 1), ("get", 16), ("set", 16))
COLUMNS = ("Case", "Baseline", "Trellis req/s", "Baseline req/s", "Ratio", "CPU µs/req", "p99 ms", "Target")
JOIN_NAME = "A node joins three"
JOIN_RATE = 2000
JOIN_SECONDS_MAX = 8
JOIN_P99_RATIO_MAX = 2


def output_of(*command):
    command = list(map(str, command))
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, f"{' '.join(command)}: {done.stderr or done.stdout}"
    return done.stdout


def ask(server, *command):
    with contextlib.closing(Connection(server.host, server.port)) as connection:
        return connection.ask(*command)


def own(stack, server):
    stack.callback(shutil.rmtree, server.log.parent, ignore_errors=True)
    stack.callback(server.kill)
    return server


def is_replicated(nodes):
    return all(met(node, nodes) and node.status()["under_replicated_partitions"] == 0 for node in nodes)


def trellis(size, *flags, stack):
    nodes = [own(stack, node) for node in stack.enter_context(cluster(size, *flags))]
    eventually(lambda: size == 1 or is_replicated(nodes), "every partition has all its copies", 60, 0.1)
    return nodes


def valkey_server(stack, *flags):
    flags = ["--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0", *flags]
    return own(stack, servers.redis_server("valkey-server", more=flags))


def wait_for_replicas(nodes, count):
    def online():
        return sum(ask(node, "INFO", "replication").count(b"state=online") for node in nodes)

    eventually(lambda: online() == count, "the Valkey replicas sync", 60, 0.1)


def valkey(replicas, stack):
    primary = valkey_server(stack)
    nodes = [primary, *(valkey_server(stack, "--replicaof", primary.host, str(primary.port)) for _ in range(replicas))]
    wait_for_replicas(nodes, replicas)
    return nodes


def valkey_cluster(stack):
    """Three primaries with two replicas each, so that every key has three copies, as in Trellis."""
    nodes = [valkey_server(stack, "--cluster-enabled", "yes") for _ in range(9)]
    addresses = [node.address for node in nodes]
    output_of("valkey-cli", "--cluster", "create", *addresses, "--cluster-replicas", 2, "--cluster-yes")
    wait_for_replicas(nodes, 6)
    eventually(lambda: all(b"state:ok" in ask(node, "CLUSTER", "INFO") for node in nodes), "the cluster forms", 60, 0.1)
    return nodes


def memcached(stack):
    return [own(stack, servers.memcached())]


class ValkeyBenchmark:
    """Runs on one thread: with --threads or --cluster, valkey-benchmark rounds its run time up to 250 ms."""

    def __init__(self, node, keys):
        self.keys = keys
        self.command = ["valkey-benchmark", "-h", node.host, "-p", node.port, "-r", keys, *LOAD, "--csv"]

    def preload(self, commands):
        tests = "set,incr" if "incr" in commands else "set"
        output_of(*self.command, "-t", tests, "-P", 16, "-n", self.keys, "--sequential")

    def run(self, command, pipeline, requests):
        (report,) = csv.DictReader(output_of(*self.command, "-t", command, "-P", pipeline, "-n", requests).splitlines())
        return {"rate": float(report["rps"]), "p99_ms": float(report["p99_latency_ms"])}


class TrellisBench:
    """For memcached and cluster-aware load. `valkey-benchmark --cluster` adds hash tags that defeat preloading."""

    def __init__(self, node, keys, protocol="resp", flags=()):
        port = getattr(node, "memcached", None) or node.port
        self.bench = partial(stage.bench, f"{node.host}:{port}", protocol, "-r", keys, *LOAD, *flags)

    def preload(self, _commands=()):
        self.bench("--load-only")

    def run(self, command, pipeline, requests):
        report = self.bench("--mix", command, "-P", pipeline, "-n", requests, "--warm-up", "0s")
        assert report["commands"][command]["misses"] == 0, "preloaded keys are missing"
        return {"rate": report["rate"], "p99_ms": report["latency_us"]["p99"] / 1000}


@dataclass
class Comparison:
    """Rows that share their servers. Each workload is a command and a pipeline depth."""

    name: str
    start_trellis: Callable
    baseline: str
    start_baseline: Callable
    workloads: tuple = GET_AND_SET
    rate_ratios_min: tuple = (None,) * len(GET_AND_SET)
    cpu_ratio_max: float | None = None
    client: Callable = ValkeyBenchmark

    def rows(self, pattern):
        for (command, pipeline), target in zip(self.workloads, self.rate_ratios_min, strict=True):
            name = f"{self.name}, {command.upper()}, {f'pipeline {pipeline}' if pipeline > 1 else 'no pipeline'}"
            if pattern.search(name):
                yield name, command, pipeline, target


def comparisons():
    one, three = partial(trellis, 1), partial(trellis, 3, *ONE_THREAD)
    replicated = "Valkey, 2 replicas", partial(valkey, 2)
    local, quorum = partial(three, "--read-from", "local"), partial(three, "--consistency", "quorum")
    yield Comparison("One node", one, "Valkey", partial(valkey, 0), GET_AND_SET, (0.95, 0.95, 1.3, 1.3))
    yield Comparison("Three nodes", three, *replicated, GET_AND_SET, (0.8, 0.8, 0.9, 1.1))
    yield Comparison("Three nodes, local reads", local, *replicated, (("get", 1), ("get", 16)), (0.95, 1.2))
    yield Comparison("Three nodes, quorum", quorum, *replicated, (("set", 16), ("incr", 16)), (0.65, 0.45))
    for name, size in (("One node", 1), ("Three nodes", 3)):
        ours, baseline = partial(trellis, size, *TWO_THREADS), partial(trellis, size, *ONE_THREAD)
        yield Comparison(f"{name}, 2 threads", ours, "Trellis, 1 thread", baseline, cpu_ratio_max=1.25)
    client = partial(TrellisBench, flags=["--cluster"])
    yield Comparison("Three nodes, cluster client", three, "Valkey Cluster, 9 nodes", valkey_cluster, client=client)
    ours, client = partial(one, "--memcached-port", "0"), partial(TrellisBench, protocol="memcached")
    yield Comparison("One node, memcached protocol", ours, "memcached", memcached, client=client)


def cpu_seconds(nodes):
    return sum(node.cpu_seconds() for node in nodes)


def wait_until_idle(nodes):
    def is_idle():
        before = cpu_seconds(nodes)
        time.sleep(0.1)
        return cpu_seconds(nodes) - before < 0.015

    eventually(is_idle, "the servers become idle", 60, 0)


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
    warm_up = 10_000 if pipeline == 1 else 80_000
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
        setup = f"{', '.join(versions)}; {len(os.sched_getaffinity(0))} cores; {options.keys:,} keys"
        self.setup = f"{setup}; medians of {options.rounds} runs of about {options.seconds:g} s"
        self.path, self.rows = options.json, []
        print(f"{self.setup}.\nCPU and p99 are given as Trellis / baseline.\n")
        print_cells(*COLUMNS)
        print_cells(*["---"] * len(COLUMNS))

    def add(self, name, cells, target, is_met, figures):
        print_cells(name, *cells, target if is_met else f"{target} (missed)")
        if not is_met:
            stage.misses.append(name)
        self.rows.append({"name": name, "target": target, "met": is_met, **figures})
        if self.path:
            self.path.write_text(json.dumps({"setup": self.setup, "rows": self.rows}, indent=2) + "\n")


def compare(stack, comparison, table, options):
    rows, sides = list(comparison.rows(options.only)), []
    for start in (comparison.start_trellis, comparison.start_baseline):
        nodes = start(stack=stack)
        client = comparison.client(nodes[0], options.keys)
        client.preload([command for command, _ in comparison.workloads])
        wait_until_idle(nodes)
        sides.append(partial(measure, nodes, client))
    for name, command, pipeline, ratio_min in rows:
        ours, theirs = alternate(sides, command, pipeline, options)
        ratio, cpu_ratio = ours["rate"] / theirs["rate"], ours["cpu_us"] / theirs["cpu_us"]
        target, is_met = "", True
        if ratio_min:
            target, is_met = f"≥ {ratio_min}", ratio >= ratio_min
        elif comparison.cpu_ratio_max:
            target, is_met = f"CPU ≤ {comparison.cpu_ratio_max}x", cpu_ratio <= comparison.cpu_ratio_max
        cells = [comparison.baseline, f"{ours['rate']:,.0f}", f"{theirs['rate']:,.0f}", f"{ratio:.2f}"]
        cells.append(f"{ours['cpu_us']:.2f} / {theirs['cpu_us']:.2f} ({cpu_ratio:.2f}x)")
        cells.append(f"{ours['p99_ms']:.2f} / {theirs['p99_ms']:.2f}")
        figures = {"ratio": ratio, "cpu_ratio": cpu_ratio, "trellis": ours, "baseline": theirs}
        table.add(name, cells, target, is_met, figures)


def time_join(stack, nodes):
    start = time.monotonic()
    nodes = [*nodes, own(stack, Node([nodes[0].address], ONE_THREAD))]
    eventually(lambda: is_replicated(nodes), "the new node has its data", 120, 0.25)
    return time.monotonic() - start


def measure_join(keys):
    """The duration of a join is not known in advance, so p99 is the median over one-second windows."""
    with contextlib.ExitStack() as stack, ThreadPoolExecutor(1) as pool:
        nodes = trellis(3, *ONE_THREAD, stack=stack)
        client = TrellisBench(nodes[0], keys)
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
            "p99_worst_second_ms": max(during),
        }


def join(table, options):
    result = summarize([measure_join(options.join_keys) for _ in range(options.rounds)])
    seconds, before, during = result["seconds"], result["p99_before_ms"], result["p99_during_ms"]
    latency = f"{during:.2f} / {before:.2f} (worst second {result['p99_worst_second_ms']:.2f})"
    cells = ["Before the join", f"{JOIN_RATE:,}", f"{JOIN_RATE:,}", f"takes {seconds:.1f} s", "", latency]
    target = f"≤ {JOIN_SECONDS_MAX} s, p99 ≤ {JOIN_P99_RATIO_MAX}x"
    is_met = seconds <= JOIN_SECONDS_MAX and during <= JOIN_P99_RATIO_MAX * before
    table.add(f"{JOIN_NAME} with {options.join_keys:,} keys", cells, target, is_met, result)


def row_pattern(text):
    try:
        return re.compile(text, re.IGNORECASE)
    except re.error as error:
        raise ValueError from error


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--only", type=row_pattern, default=".", metavar="REGEX", help="selects rows by name")
    parser.add_argument("--rounds", type=int, default=3, help="runs per server and row")
    parser.add_argument("--seconds", type=float, default=1, help="approximate duration of a run")
    parser.add_argument("--keys", type=int, default=200_000, help="keys in the throughput rows")
    parser.add_argument("--join-keys", type=int, default=1_000_000, help="keys in the join row")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows and their runs to this file")
    options = stage.parsed(parser)
    if min(options.rounds, options.seconds, options.keys, options.join_keys) <= 0:
        parser.error("--rounds, --seconds, --keys and --join-keys must be positive")
    for program in (options.bin, bench_bin(), "valkey-server", "valkey-benchmark", "valkey-cli"):
        if not shutil.which(program):
            parser.error(f"{program} was not found; benches/cluster.sh builds or installs it")
    selected = [comparison for comparison in comparisons() if any(comparison.rows(options.only))]
    with_join = options.only.search(JOIN_NAME)
    if not selected and not with_join:
        parser.error("--only matches no row")

    table = Table(options)
    for comparison in selected:
        with contextlib.ExitStack() as stack:
            stage.part(compare, stack, comparison, table, options)
    if with_join:
        stage.part(join, table, options)
    stage.finish()


if __name__ == "__main__":
    main()
