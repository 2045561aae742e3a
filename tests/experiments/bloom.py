#!/usr/bin/env python3
"""Fills a Bloom filter on three nodes while one is killed, restarts them all, and counts the wrong answers."""

import time

import stage
from resp import Connection, Refusal
from stage import say
from strong_cluster import strong_cluster, strong_mode

from cluster import Node

BATCH = 2_000
RETRY_SECONDS_MAX = 60


class Client:
    """Repeats a command that fails during a failover. Both Bloom commands may be repeated."""

    def __init__(self, node):
        self.connection = Connection(node.host, node.port, RETRY_SECONDS_MAX)

    def ask(self, *arguments):
        deadline = time.monotonic() + RETRY_SECONDS_MAX
        while True:
            try:
                return self.connection.ask(*arguments)
            except Refusal as error:
                if time.monotonic() > deadline:
                    raise RuntimeError(f"{arguments[0]}: {error}") from None
                time.sleep(0.1)

    def count(self, command, prefix, start, end):
        """Sends the items from `start` to `end`, and returns for how many the reply is 1."""
        batches = (range(first, min(first + BATCH, end)) for first in range(start, end, BATCH))
        return sum(sum(self.ask(command, "seen", *(b"%s:%d" % (prefix, n) for n in batch))) for batch in batches)


def verify(when, node, options):
    client = Client(node)
    missed = options.items - client.count("BF.MEXISTS", b"added", 0, options.items)
    say(f"{when}: false negatives", missed, 0, missed == 0)
    probes = options.items // 5
    ratio = client.count("BF.MEXISTS", b"absent", 0, probes) / probes / options.error_rate
    say(f"{when}: false positives, relative to the requested rate", f"{ratio:.2f}", "at most 1.2", ratio <= 1.2)


def fill_and_verify(name, cluster, victim, options):
    nodes, half = cluster.nodes, options.items // 2
    client = Client(nodes[victim - 1])
    client.ask("BF.RESERVE", "seen", options.error_rate, options.items)
    client.count("BF.MADD", b"added", 0, half)
    nodes[victim].kill()
    client.count("BF.MADD", b"added", half, options.items)
    verify(f"{name}, after a failover", nodes[victim - 1], options)
    for node in nodes:
        node.kill()
    addresses = [node.address for node in nodes]
    nodes[:] = [Node(addresses, node.options, node.port, node.log) for node in nodes]
    cluster.wait_for_members()
    verify(f"{name}, after a restart", nodes[victim], options)


def quorum(options):
    with strong_cluster("--consistency", "quorum") as cluster:
        first = Client(cluster.nodes[0])
        slot = first.ask("CLUSTER", "KEYSLOT", "seen")
        port = next(owner[1] for low, high, owner, *_ in first.ask("CLUSTER", "SLOTS") if low <= slot <= high)
        fill_and_verify("quorum", cluster, [node.port for node in cluster.nodes].index(port), options)


def strong(options):
    with strong_mode() as cluster:
        fill_and_verify("strong", cluster, cluster.leader(), options)


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--items", type=int, default=10_000_000, help="the filter's capacity, and the items added")
    parser.add_argument("--error-rate", type=float, default=0.01, help="the requested rate of false positives")
    options = stage.parsed(parser)
    for part in (quorum, strong):
        stage.part(part, options)
    stage.finish()


if __name__ == "__main__":
    main()
