#!/usr/bin/env python3
"""Peak memory of three nodes while clients of one of them pipeline GETs and never read the replies.

Two thirds of the replies are forwarded. A client that does read must get every value in the meantime.
"""

import time

import stage
from resp import Connection, Refusal
from stage import mib, say

from cluster import cluster, eventually

KEYS = 30


def get(client, key):
    try:
        return client.ask("GET", key)
    except Refusal as error:
        return error


def main():
    parser = stage.arguments(__doc__)
    parser.add_argument("--clients", type=int, default=40)
    parser.add_argument("--requests", type=int, default=400, help="GETs of each client")
    parser.add_argument("--value-bytes", type=int, default=256 * 1024)
    parser.add_argument("--seconds", type=int, default=15)
    parser.add_argument("--mget", action="store_true", help="send one MGET instead of a pipeline")
    options = stage.parsed(parser)
    value = b"v" * options.value_bytes
    with cluster(3, "--threads", "4", "--replication-factor", "1") as nodes:
        reader, *stalled = (Connection(nodes[0].host, nodes[0].port, 30) for _ in range(options.clients + 1))
        eventually(lambda: b"cluster_size:3" in reader.ask("CLUSTER", "INFO"), "three coordinators", 60)
        for i in range(KEYS):
            reader.ask("SET", f"k{i}", value)
        keys = [b"k%d" % (i % KEYS) for i in range(options.requests)]
        commands = [b"MGET " + b" ".join(keys)] if options.mget else [b"GET " + key for key in keys]
        for client in stalled:
            client.send(b"\r\n".join(commands) + b"\r\n")
        correct, end = [], time.monotonic() + options.seconds
        while time.monotonic() < end:
            correct.append(get(reader, f"k{len(correct) % KEYS}") == value)
            time.sleep(0.01)
        say("failed requests of the reading client", f"{correct.count(False)} of {len(correct)}", "0", all(correct))
        say("clients disconnected", int(nodes[0].metrics()["trellis_connections_closed_output_total"]))
        for i, node in enumerate(nodes):
            peak = node.resident_bytes("VmHWM")
            say(f"peak RSS of node {i}", mib(peak), "below 1 GiB", peak < 1 << 30)


if __name__ == "__main__":
    main()
    stage.finish()
