"""Migrates a real Redis to three nodes while it takes writes, and compares every key afterwards.

Runs once with a tenth of the keys and once with all, to show that the CLI's memory does not depend on their number.
"""

import argparse
import random
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "clients"))

from redis_source import Follower, differences, execute, fill_mixed, pipeline, random_writes, redis_server

from cluster import cluster

WRITE_SECONDS = 10
GROWTH_MAX = 1.3


def migrate(program, keys):
    """Returns the CLI's peak resident memory."""
    with cluster(3, "--threads", "1") as nodes, redis_server(program) as server:
        source, rng, sent = server.connection, random.Random(1), 0
        fill_mixed(source, keys)
        started, copied = time.monotonic(), None
        with Follower(nodes[0], server) as follower:
            while follower.alive() and (copied is None or time.monotonic() < copied + WRITE_SECONDS):
                sent += len(pipeline(source, random_writes(rng, 50, keys)))
                copied = copied or (time.monotonic() if "following" in follower.output() else None)
                time.sleep(0.01)
            # Keys that expire during the comparison would look like differences.
            execute(
                source,
                [it for db in range(3) for n in range(20) for it in (["SELECT", db], ["PERSIST", f"session{n}"])],
            )
            peak, stopped = follower.resident_bytes("VmHWM"), time.monotonic()
            if follower.cut_over() != 0:
                sys.exit(follower.log_tail())
            print(f"{keys:,} keys: copied in {copied - started:.1f} s under {sent:,} commands", end=", ")
            print(f"cut-over in {time.monotonic() - stopped:.2f} s, peak memory {peak / 2**20:.0f} MiB", flush=True)
        total, found = differences(source, nodes[1])
        print(f"  {len(found)} differences in {total:,} keys", *found[:5], sep="\n", flush=True)
        if found:
            sys.exit(1)
        return peak


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--keys", type=int, default=1_000_000)
parser.add_argument("--server", default="redis-server", help="the program of Redis or Valkey")
arguments = parser.parse_args()
small, large = (migrate(arguments.server, keys) for keys in (arguments.keys // 10, arguments.keys))
sys.exit(f"memory grew {large / small:.2f} times" if large > GROWTH_MAX * small else 0)
