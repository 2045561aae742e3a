"""Checks what a program written for one Redis server expects of several keys, without hash tags or keyspaces.

Each check races two clients, which use different nodes if there are several. The binary is named by TRELLIS_BIN.
"""

import argparse
import contextlib
import itertools
import os
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from checked import passed, same
from resp import Connection, Refusal, command

from cluster import cluster, eventually

sys.path.append(str(Path(__file__).resolve().parents[1] / "experiments"))

from servers import redis_server

KEYS = 10
BALANCE = 50
PAYLOAD_KEYS = 50
# A slow machine needs more than the usual time for enough races.
ROUNDS_MIN = 20


def pipeline(client, *commands):
    client.send(encode(commands))
    return replies(client, len(commands))


def encode(commands):
    return b"".join(command(*each) for each in commands)


def replies(client, count):
    """Raises the first error, including one within the reply to EXEC."""
    result = [client.read() for _ in range(count)]
    for reply in result:
        for part in reply if isinstance(reply, list) else [reply]:
            if isinstance(part, Refusal):
                raise part
    return result


def transaction(*commands):
    return [("MULTI",), *commands, ("EXEC",)]


def rounds(seconds):
    deadline = time.monotonic() + seconds
    return itertools.takewhile(lambda n: n < ROUNDS_MIN or time.monotonic() < deadline, itertools.count())


def observe_during(write, observe, seconds):
    """Repeats `write(n)` on another thread, and returns the results of `observe()` until the last write ends."""

    def write_all():
        for n in rounds(seconds):
            write(n)

    with ThreadPoolExecutor(1) as pool:
        writing, results = pool.submit(write_all), [observe()]
        while not writing.done():
            results.append(observe())
        writing.result()
    return results


def commits(transactions):
    """Sends each client's transaction before reading any reply, and returns how many were committed."""
    for client, commands in transactions.items():
        client.send(encode(commands))
    # Connection reads the null array of an aborted EXEC as an empty list.
    return sum(bool(replies(client, len(commands))[-1]) for client, commands in transactions.items())


def payload_before_id(producer, consumer, seconds):
    """A consumer that pops an ID finds the payload that precedes it in the producer's pipeline."""

    def consume(parts):
        assert consumer.ask("BLPOP", "ids", 5), "no ID arrived"
        return all(pipeline(consumer, *(("GET", part) for part in reversed(parts))))

    with ThreadPoolExecutor(1) as pool:
        for n in rounds(seconds):
            # With many keys, some are usually on a thread or node that is slower than that of the list.
            parts = [f"payload:{n}:{part}" for part in range(PAYLOAD_KEYS)]
            found = pool.submit(consume, parts)
            # The consumer is usually blocked after this round trip. The check is valid either way.
            producer.ask("LLEN", "ids")
            pipeline(producer, *(("SET", part, "data") for part in parts), ("RPUSH", "ids", n))
            yield found.result()


def transfer(writer, reader, seconds):
    """A transaction that reads all accounts sees both sides of each transfer or neither."""
    accounts = [f"balance:{n}" for n in range(KEYS)]
    pairs = list(itertools.permutations(accounts, 2))
    pipeline(writer, *(("SET", account, BALANCE) for account in accounts))

    def write(n):
        source, destination = pairs[n % len(pairs)]
        pipeline(writer, *transaction(("DECRBY", source, 3), ("INCRBY", destination, 3)))

    def is_balanced():
        balances = pipeline(reader, *transaction(*(("GET", account) for account in accounts)))[-1]
        return sum(map(int, balances)) == KEYS * BALANCE

    return observe_during(write, is_balanced, seconds)


def mset_and_mget(writer, reader, seconds):
    """MGET sees all of an MSET or none of it."""
    keys = [f"field:{n}" for n in range(KEYS)]

    def write(n):
        writer.ask("MSET", *itertools.chain.from_iterable((key, n) for key in keys))

    return observe_during(write, lambda: len(set(reader.ask("MGET", *keys))) == 1, seconds)


def write_skew(first, second, seconds):
    """Two clients watch the same two keys and each changes a different one. Exactly one commits."""
    for n in rounds(seconds):
        keys = {first: f"on-call:alice:{n}", second: f"on-call:bob:{n}"}
        pipeline(first, *(("SET", key, 1) for key in keys.values()))
        for client in keys:
            client.ask("WATCH", *keys.values())
        yield commits({client: transaction(("SET", key, 0)) for client, key in keys.items()}) == 1


def last_item(first, second, seconds):
    """Two buyers watch a stock of one item. Exactly one commits, and only that buyer's order is recorded."""
    for n in rounds(seconds):
        stock, orders = f"stock:{n}", f"orders:{n}"
        first.ask("SET", stock, 1)
        seen = [pipeline(buyer, ("WATCH", stock), ("GET", stock))[-1] for buyer in (first, second)]
        purchase = transaction(("DECR", stock), ("RPUSH", orders, "order"))
        sold = commits({first: purchase, second: purchase})
        yield (seen, sold, *pipeline(second, ("GET", stock), ("LLEN", orders))) == ([b"1", b"1"], 1, b"0", 1)


def scripts_and_moves(writer, reader, _seconds):
    """Scripts and moves accept unrelated keys, and another client sees their effects."""
    declared = "return redis.call('SET', KEYS[2], redis.call('INCR', KEYS[1]))"
    undeclared = "return redis.call('SET', ARGV[2], redis.call('INCR', ARGV[1]))"
    # Several pairs of keys, so that some are on different threads and nodes.
    for n in range(KEYS):
        a, b = f"source:{n}", f"destination:{n}"
        for commands, read, expected in (
            ([("EVAL", declared, 2, a, b)], "GET", [b"1", b"1"]),
            ([("EVAL", undeclared, 0, a, b)], "GET", [b"1", b"1"]),
            ([("RPUSH", a, 1, 2, 3), ("LMOVE", a, b, "LEFT", "RIGHT")], "LLEN", [2, 1]),
            ([("RPUSH", a, 1, 2, 3), ("BLMOVE", a, b, "LEFT", "RIGHT", 5)], "LLEN", [2, 1]),
            ([("SADD", a, 1, 2, 3), ("SMOVE", a, b, 1)], "SCARD", [2, 1]),
            ([("SET", a, 1), ("RENAME", a, b)], "GET", [None, b"1"]),
        ):
            pipeline(writer, *commands)
            yield pipeline(reader, (read, a), (read, b)) == expected
            writer.ask("DEL", a, b)


@contextlib.contextmanager
def reference():
    server = redis_server(os.environ.get("REDIS_SERVER", "redis-server"), more=["--bind", "127.0.0.1"])
    try:
        yield [server]
    finally:
        server.kill()


CHECKS = {
    check.__name__: check
    for check in (payload_before_id, transfer, mset_and_mget, write_skew, last_item, scripts_and_moves)
}
TARGETS = {
    "one-thread": partial(cluster, 1, "--threads", "1"),
    "eight-threads": partial(cluster, 1, "--threads", "8"),
    "io-threads": partial(cluster, 1, "--io-threads", "4"),
    "three-nodes": partial(cluster, 3, "--threads", "2"),
    "five-nodes-quorum": partial(cluster, 5, "--consistency", "quorum"),
    "redis": reference,
}


def is_placed(nodes):
    """A write at `quorum` can end as `applied: unknown` while its replicas keep changing."""
    return all(member["partitions"] == member["holds"] for node in nodes for member in node.status()["members"])


def run(check, nodes, seconds):
    """Returns whether every result was as on Redis, and a summary."""
    with contextlib.ExitStack() as stack:
        ends = (nodes[0], nodes[-1])
        clients = [stack.enter_context(contextlib.closing(Connection(node.host, node.port))) for node in ends]
        try:
            results = Counter(check(*clients, seconds))
        except (AssertionError, OSError, Refusal) as error:
            return False, f"{type(error).__name__}: {error}"
    return not results[False], f"{results[False]} of {results.total()} results are wrong"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    trellis = [name for name in TARGETS if name != "redis"]
    parser.add_argument("--targets", nargs="+", choices=TARGETS, default=trellis, help="default: all but redis")
    parser.add_argument("--checks", nargs="+", choices=CHECKS, default=list(CHECKS), help="default: all")
    parser.add_argument("--seconds", type=float, default=1, help="duration of a check (default: 1)")
    options = parser.parse_args()
    results = {}
    for target in options.targets:
        with TARGETS[target]() as nodes:
            if len(nodes) > 1:
                eventually(partial(is_placed, nodes), "the partitions are placed", 30)
            for name in options.checks:
                results[target, name], summary = run(CHECKS[name], nodes, options.seconds)
                print(f"{target:20}{name:20}{'passed' if results[target, name] else 'FAILED'}: {summary}", flush=True)
            for node in nodes:
                assert node.alive(), f"a node stopped:\n{node.log_tail()}"
    for (target, name), is_correct in results.items():
        same(is_correct, True, f"{target}, {name}")
    print(passed())


if __name__ == "__main__":
    main()
