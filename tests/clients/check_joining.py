"""Grows one node to five under writes at `quorum`, none of which may fail. Each round has only a small chance of a race."""

import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

from checked import passed, same
from resp import Connection, Refusal, command

from cluster import Node, cluster, eventually, met

OPTIONS = ("--consistency", "quorum")
ROUNDS, WRITERS = 12, 4


def write(node, keys, done):
    """Returns the errors. No key is written twice, because the outcome of a superseded write may be unknown."""
    errors = []
    with contextlib.closing(Connection(node.host, node.port)) as connection:
        while not done.is_set():
            replies = connection.pipelined([command("SET", next(keys), 1), command("INCR", next(keys))])
            errors += [str(reply) for reply in replies if isinstance(reply, Refusal)]
    return errors


def check_growth():
    keys, done = itertools.count(), threading.Event()
    with cluster(1, *OPTIONS) as nodes, ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(write, nodes[0], keys, done) for _ in range(WRITERS)]
        try:
            for _ in range(4):
                nodes.append(Node([nodes[0].address], OPTIONS))
            eventually(lambda: all(met(node, nodes) for node in nodes), "five nodes are ready", 60)
        finally:
            done.set()
        same([error for writer in writers for error in writer.result()], [], "errors while members join")


for _ in range(ROUNDS):
    check_growth()
print(passed())
