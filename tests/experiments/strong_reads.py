"""Checks read leases and reads on followers on three real nodes.

`distance` times one client's reads with 1 ms between the nodes, and needs root. `freeze` resumes a frozen leader and
looks for old values. `failover` compares both settings of `--strong-reads`. `offload` measures what a read on a replica
port costs the leader.
"""

import contextlib
import os
import random
import signal
import time
from statistics import median

import netns
import stage

# isort: split
from resp import Connection, Refusal, command
from strong_cluster import strong_mode

METHODS = ("confirmed", "lease")


def connect(stack, node, seconds=10):
    return stack.enter_context(contextlib.closing(Connection(node.host, node.port, seconds)))


def timed(action):
    began = time.perf_counter()
    action()
    return time.perf_counter() - began


def distance():
    from sites import Site, distant

    network = netns.inside(3)
    for method in METHODS:
        with distant(network, 1, 1000), Site(network, "--mode", "strong", "--strong-reads", method) as site:
            for n in range(3):
                site.start(n)
            site.await_complete()
            client = site.client(int(site.status(0)["leader"][1:]), tls=True)
            client.set("key", "v" * 64)
            pairs = [(timed(client.ping), timed(lambda client=client: client.get("key"))) for _ in range(3000)]
            ping, get = (median(column) * 1e6 for column in zip(*pairs, strict=True))
            figures, goal = f"{get:.0f} µs, PING {ping:.0f} µs ({get / ping:.2f})", "1.3" if method == "lease" else None
            stage.say(f"median GET with 1 ms between nodes, {method}", figures, goal, not goal or get <= 1.3 * ping)


def write(node, value, seconds):
    """Returns false unless the write is acknowledged in time."""
    with contextlib.suppress(OSError, Refusal), contextlib.ExitStack() as stack:
        return bool(connect(stack, node, seconds).ask("SET", "key", value))
    return False


def freeze():
    stale, replaced, rng = 0, 0, random.Random(1)
    with strong_mode("--strong-reads", "lease") as cluster:
        for turn in range(1, options.tries + 1):
            with contextlib.ExitStack() as stack:
                leader, other, _ = cluster.leader_first()
                reader = connect(stack, leader)
                reader.ask("SET", "key", 2 * turn)
                # The first reads obtain the lease.
                reader.pipelined([command("GET", "key")] * 20, 1)
                os.kill(leader.pid, signal.SIGSTOP)
                until, is_written = time.monotonic() + rng.uniform(0.1, 3), False
                while not is_written and (left := until - time.monotonic()) > 0:
                    is_written = write(other, 2 * turn + 1, min(left, 0.3))
                time.sleep(max(0, until - time.monotonic()))
                readers = [reader, connect(stack, leader)]
                for connection in readers:
                    connection.send(command("GET", "key"))
                os.kill(leader.pid, signal.SIGCONT)
                for connection in readers:
                    with contextlib.suppress(OSError, Refusal):
                        stale += is_written and connection.read() == b"%d" % (2 * turn)
                replaced += is_written
            cluster.settle()
    stage.say("freezes during which another leader took a write", f"{replaced} of {options.tries}", "some", replaced > 0)
    stage.say("old values after the leader resumed", stale, 0, not stale)


def time_failover(cluster):
    with contextlib.ExitStack() as stack:
        leader, other, _ = cluster.leader_first()
        reader, writer = connect(stack, leader), connect(stack, other)
        reader.pipelined([command("GET", "key")] * 2000, 1)
        leader.kill()
        seconds = timed(lambda: writer.ask("SET", "key", 1))
    cluster.restart(cluster.nodes.index(leader))
    return seconds


def failover():
    seconds = {}
    for method in METHODS:
        with strong_mode("--strong-reads", method) as cluster:
            seconds[method] = median(time_failover(cluster) for _ in range(7))
    figures = f"{seconds['lease']:.2f} s with leases, {seconds['confirmed']:.2f} s without"
    stage.say("median failover", figures, "at most 0.3 s more", seconds["lease"] <= seconds["confirmed"] + 0.3)


def offload():
    reads = 100_000

    def cost(leader, address):
        before = leader.cpu_seconds()
        stage.bench(address, "resp", "-c", 50, "-r", 10_000, "--mix", "get", "-n", reads, "--warm-up", "0s")
        return (leader.cpu_seconds() - before) / reads * 1e6

    for method in METHODS:
        with strong_mode("--strong-reads", method, "--replica-port", "0") as cluster:
            leader, follower, _ = cluster.leader_first()
            stage.bench(leader.address, "resp", "-r", 10_000, "--load-only")
            addresses = (leader.address, f"{follower.host}:{follower.replica}")
            runs = [[cost(leader, address) for address in addresses] for _ in range(5)]
            own, other = map(median, zip(*runs, strict=True))
            figures = f"{other:.1f} µs, and {own:.1f} µs for its own ({other / own:.2f})"
            stage.say(f"the leader's CPU time per read on a follower, {method}", figures, "0.2", other <= own / 5)


parts = {run.__name__: run for run in (distance, freeze, failover, offload)}
parser = stage.arguments(__doc__)
parser.add_argument("part", choices=parts)
parser.add_argument("--tries", type=int, default=100, help="freezes of the leader")
options = stage.parsed(parser)
stage.part(parts[options.part])
stage.finish()
