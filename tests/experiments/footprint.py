#!/usr/bin/env python3
"""Measures one node against its limits.

memory: resident size of a full cache while value sizes drift and some keys of each size stay in use.
disk: size of the data directory with --eviction disk while values are rewritten in random order, then after FLUSHALL.
"""

import contextlib
import os
import random
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import stage
from resp import Connection, load, read_back
from stage import mib, say

from cluster import cluster

MIB = 1 << 20


def memory(options):
    limit, hot = options.limit_mb * MIB, []
    with cluster(1, "--threads", "2", "--max-memory", str(limit)) as (node,):
        for size in options.sizes:
            value, count = b"x" * size, limit // size // 4
            for quarter in range(4):
                pairs = [(b"%d:%d:%d" % (size, quarter, n), value) for n in range(count)]
                load(node.host, node.port, pairs, 200)
                hot += pairs[:: options.hot_one_in]
                assert read_back(node.host, node.port, hot, 200)[1] == 0, "a value has changed"
            say(f"resident after values of {size} bytes", mib(node.resident_bytes()))
        time.sleep(options.rest)
        ratio, goal = node.resident_bytes() / limit, 1.3 if options.limit_mb >= 256 else 2
        say("peak resident size over the limit", f"{node.resident_bytes('VmHWM') / limit:.2f}")
        say("resident size over the limit, at rest", f"{ratio:.2f}", f"at most {goal}", ratio <= goal)


def directory_bytes(path):
    total = 0
    for parent, _, names in os.walk(path):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += os.path.getsize(os.path.join(parent, name))
    return total


def peak_bytes(path, done):
    peak = 0
    while not done.wait(0.05):
        peak = max(peak, directory_bytes(path))
    return peak


def disk(options):
    value, done = b"x" * options.value_bytes, threading.Event()
    pairs = [(b"key:%d" % n, value) for n in range(options.live_mb * MIB // len(value))]
    live, flags = len(pairs) * len(value), ["--threads", "2", "--eviction", "disk", "--max-memory", options.disk_memory]
    with tempfile.TemporaryDirectory() as path, cluster(1, *flags, "--data-dir", path) as (node,):
        with ThreadPoolExecutor() as pool:
            peak, started = pool.submit(peak_bytes, path, done), time.monotonic()
            try:
                load(node.host, node.port, pairs, 100)
                for seed in range(options.rewrites):
                    load(node.host, node.port, random.Random(seed).choices(pairs, k=len(pairs)), 100)
                say("written per second", mib(live * (options.rewrites + 1) / (time.monotonic() - started)))
                time.sleep(options.rest)
            finally:
                done.set()
        ratio, size, reported = peak.result() / live, directory_bytes(path), node.metrics()["trellis_disk_bytes"]
        say("peak directory size over the live data", f"{ratio:.2f}", "at most 3", ratio <= 3)
        say("directory size over the live data, at rest", f"{size / live:.2f}")
        say("trellis_disk_bytes", mib(reported), mib(size), abs(reported - size) < MIB)
        assert read_back(node.host, node.port, pairs, 100) == (0, 0), "values are missing or wrong"
        Connection(node.host, node.port).ask("FLUSHALL")
        time.sleep(options.rest)
        size = directory_bytes(path)
        say("directory size after FLUSHALL", mib(size), "at most 20 MiB", size <= 20 * MIB)


def main():
    parts = {"memory": memory, "disk": disk}
    parser = stage.arguments(__doc__)
    parser.add_argument("part", choices=parts)
    parser.add_argument("--rest", type=float, default=10, help="idle seconds before a measurement at rest")
    parser.add_argument("--limit-mb", type=int, default=64, help="memory: the node's --max-memory")
    parser.add_argument("--sizes", type=int, nargs="+", default=[300, 450, 700, 1100, 1700, 2600], help="memory: bytes")
    parser.add_argument("--hot-one-in", type=int, default=50, help="memory: one key in this many stays in use")
    parser.add_argument("--live-mb", type=int, default=100, help="disk: size of the live data")
    parser.add_argument("--value-bytes", type=int, default=10_000, help="disk: size of a value")
    parser.add_argument("--disk-memory", default="8mb", help="disk: the node's --max-memory")
    parser.add_argument("--rewrites", type=int, default=12, help="disk: how many times the live data is rewritten")
    options = stage.parsed(parser)
    stage.part(parts[options.part], options)
    stage.finish()


main()
