"""Copies mixed keys from a real Redis to three nodes and back through `export --format rdb`, and compares the servers.

Runs once with a tenth of the keys and once with all, to show that the CLI's memory does not depend on their number.
"""

import argparse
import contextlib
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "clients"))

from redis_source import FAR, execute, fill_every_encoding, fill_mixed, redis_server
from redis_target import DEBUG, loaded, server_differences, target_of

from cluster import Process, cli_bin, cluster

GROWTH_MAX = 1.3


def add_details(source, keys):
    """Gives a tenth of the hashes of `fill_mixed` field expiry, and a tenth of its streams a pending entry."""
    commands = []
    for n in range(0, keys - 9, 100):
        commands += [["SELECT", n // 10_000 % 3], ["HPEXPIREAT", f"k{n + 5}", FAR + n, "FIELDS", 1, "visits"]]
        commands += [["XGROUP", "CREATE", f"k{n + 9}", "g", 0]]
        commands += [["XREADGROUP", "GROUP", "g", "c", "STREAMS", f"k{n + 9}", ">"]]
    execute(source, [*commands, ["SELECT", 0]])


def run_cli(node, log, *args):
    """Runs a command to its end. Prints its duration and returns its peak resident memory."""
    started, peak, process = time.monotonic(), 0, Process([cli_bin(), node.address, *args], log)
    while process.alive():
        with contextlib.suppress(OSError):
            peak = max(peak, process.resident_bytes("VmHWM"))
        time.sleep(0.005)
    if process.process.returncode != 0:
        sys.exit(process.log_tail())
    print(f"  {args[0]}: {time.monotonic() - started:.1f} s, peak memory {peak / 2**20:.0f} MiB", flush=True)
    return peak


def round_trip(program, keys):
    """Returns the peak resident memory of the export."""
    with cluster(3, "--threads", "1") as nodes, redis_server(program, *DEBUG) as server:
        source, file, log = server.connection, server.folder / "export.rdb", server.folder / "cli.log"
        target = target_of(source) or sys.exit(f"{program} is older than Redis 7.4 and Valkey 9; use --server")
        fill_every_encoding(source)
        fill_mixed(source, keys)
        add_details(source, keys)
        print(f"{keys:,} mixed keys, and every encoding", flush=True)
        run_cli(nodes[0], log, "migrate", server.url)
        peak = run_cli(nodes[1], log, "export", file, "--format", "rdb", "--target", target)
        with loaded(program, file) as copy:
            total, found = server_differences(source, copy)
        print(f"  {len(found)} differences in {total:,} keys", *found[:5], sep="\n", flush=True)
        if found:
            sys.exit(1)
        return peak


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--keys", type=int, default=1_000_000)
parser.add_argument("--server", default="redis-server", help="the program of Redis 7.4, Valkey 9 or a later release")
arguments = parser.parse_args()
small, large = (round_trip(arguments.server, keys) for keys in (arguments.keys // 10, arguments.keys))
sys.exit(f"memory grew {large / small:.2f} times" if large > GROWTH_MAX * small else 0)
