"""Sends the same random binary requests to memcached and Trellis and compares the responses.

CAS uniques differ between the servers, so they are compared by order of first appearance for each key. Not compared:

* The version number and the contents of statistics.
* An oversized SET with a CAS unique: memcached deletes the item, and Trellis keeps it.
* A body on an unknown command, or a value on TOUCH, GAT or STAT. Trellis discards the first and refuses the second.
"""

import argparse
import random
import re
import socket
import struct
import subprocess
import sys
import time
from collections import defaultdict, namedtuple

from cluster import cluster, free_port

HEADER = struct.Struct(">BBHBBHIIQ")
NOOP, VERSION, FLUSH, STAT = 0x0A, 0x0B, 0x08, 0x10
GETS, TOUCHES = [0x00, 0x09, 0x0C, 0x0D], [0x1C, 0x1D, 0x1E, 0x23, 0x24]
STORES, APPENDS = [0x01, 0x02, 0x03, 0x11, 0x12, 0x13], [0x0E, 0x0F, 0x19, 0x1A]
DELETES, COUNTERS, QUITS = [0x04, 0x14], [0x05, 0x06, 0x15, 0x16], [0x07, 0x17]
KEYS = [b"a", b"b", b"\0 \r\n\xff", b"K" * 250]
VALUES = [b"", b"0", b"9", b"100", b"18446744073709551615", b"text", b"\x80\r\n", b"x" * 20_000]
TIMES = [0, 0, 0, 1000, 2_592_000, 2_592_001, 2**31 - 1, 2**31, 2**32 - 1]
NUMBERS = [0, 1, 7, 1000, 2**63, 2**64 - 1]

# `cas` is an index into the CAS uniques seen for the key. `length` overrides the body length.
Request = namedtuple("Request", "opcode extras key value cas length", defaults=(b"", b"", b"", None, None))


def valid_request(rng):
    key, value, expiry = rng.choice(KEYS), rng.choice(VALUES), rng.choice(TIMES)
    cas = rng.choice([None, None, None, -1, -1, 0])
    if rng.random() < 0.005:
        value, cas = b"x" * 2**20, None
    store = Request(rng.choice(STORES), struct.pack(">II", rng.choice([0, 7, 2**32 - 1]), expiry), key, value, cas)
    others = [
        Request(rng.choice([NOOP, VERSION, FLUSH, 0x18, 0x1B, 0x20, 0x7F, 0xFF])),
        Request(rng.choice([FLUSH, 0x18]), bytes(4)) if rng.random() < 0.2 else Request(NOOP),
        Request(STAT, key=rng.choice([b"", b"settings", b"slabs", b"unknown"])),
        Request(0x21, key=b"PLAIN", value=b"\0user\0password"),
    ]
    return rng.choice([
        store,
        store,
        Request(rng.choice(GETS), key=key),
        Request(rng.choice(TOUCHES), struct.pack(">I", expiry), key),
        Request(rng.choice(APPENDS), b"", key, value, cas),
        Request(rng.choice(DELETES), key=key, cas=cas),
        Request(rng.choice(COUNTERS), struct.pack(">QQI", *rng.choices(NUMBERS, k=2), expiry), key, cas=cas),
        rng.choice(others),
    ])


def valid_batch(rng):
    requests = [valid_request(rng) for _ in range(rng.randint(1, 6))]
    # Counters go first: memcached pads a shorter number with spaces only if no unsent response refers to the item.
    return [*sorted(requests, key=lambda request: request.opcode not in COUNTERS), Request(NOOP)]


def closing_request(rng):
    opcode = rng.choice(GETS + TOUCHES + STORES + APPENDS + DELETES + COUNTERS)
    return rng.choice([
        Request(rng.choice(QUITS)),
        Request(opcode),
        Request(opcode, bytes(3), b"a"),
        Request(opcode, key=b"L" * 251),
        Request(opcode, key=b"key", length=2),
        Request(rng.choice([NOOP, VERSION, FLUSH, *QUITS, *GETS, *DELETES]), key=b"a", value=b"x"),
    ])


def encode(request, opaque, uniques):
    opcode, extras, key, value, cas, length = request
    body = extras + key + value
    cas = 0 if cas is None else uniques[key][cas]
    return HEADER.pack(0x80, opcode, len(key), len(extras), 0, 0, length or len(body), opaque, cas) + body


def play(port, batches):
    """Yields the responses to each batch. A batch ends with NOOP or with a request that closes the connection."""
    uniques = defaultdict(lambda: [2**64 - 2])
    with socket.create_connection(("127.0.0.1", port), timeout=20) as client, client.makefile("rb") as reader:
        for batch in batches:
            client.sendall(b"".join(encode(request, n, uniques) for n, request in enumerate(batch)))
            responses = []
            while header := reader.read(HEADER.size):
                magic, opcode, key_length, extras_length, kind, status, length, opaque, cas = HEADER.unpack(header)
                body = reader.read(length)
                if opcode == STAT and key_length:
                    continue
                if opcode == VERSION and status == 0:
                    body = body[:2]
                if cas:
                    seen = uniques[batch[opaque].key]
                    if cas not in seen:
                        seen.append(cas)
                    cas = seen.index(cas)
                responses.append((opaque, magic, opcode, key_length, extras_length, kind, status, cas, body))
                if (opcode, status, opaque) == (NOOP, 0, len(batch) - 1):
                    break
            yield responses


def compare(seed, their_port, our_port):
    """Exits at the first difference. Returns the number of requests."""
    rng = random.Random(seed)
    batches = [[Request(FLUSH), Request(NOOP)]]
    batches += [valid_batch(rng) for _ in range(15)]
    batches.append([closing_request(rng)])
    for batch, theirs, ours in zip(batches, play(their_port, batches), play(our_port, batches), strict=True):
        if theirs != ours:
            for name, items in (("request", batch), ("memcached", theirs), ("trellis", ours)):
                for item in items:
                    print(name, re.sub(r"(.)\1{30,}", lambda run: f"<{len(run[0])} {run[1]}>", repr(item)))
            sys.exit(f"differential_memcached_binary: seed {seed} differs")
    return sum(map(len, batches))


def wait_for_port(port):
    deadline = time.monotonic() + 10
    while True:
        try:
            socket.create_connection(("127.0.0.1", port)).close()
            return
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.01)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sequences", type=int, default=300)
    parser.add_argument("--seed", type=int, default=1, help="the seed of the first sequence")
    parser.add_argument("--nodes", type=int, default=1)
    parser.add_argument("--memcached", default="memcached")
    options = parser.parse_args()
    port = free_port()
    command = [options.memcached, "-u", "nobody", "-l", "127.0.0.1", "-p", str(port), "-U", "0", "-o", "no_modern"]
    with subprocess.Popen(command) as memcached:
        try:
            wait_for_port(port)
            with cluster(options.nodes, "--memcached-port", "0", "--consistency", "quorum") as nodes:
                seeds = range(options.seed, options.seed + options.sequences)
                count = sum(compare(seed, port, nodes[seed % len(nodes)].memcached) for seed in seeds)
        finally:
            memcached.terminate()
    print(f"differential_memcached_binary: {count} requests compared, no differences")


if __name__ == "__main__":
    main()
