"""Checks that three nearly full nodes stay below twice `--max-memory`, plus one request or reply.

`commands` runs every command that can grow on a large value, as listed in `memory_commands.py`. `operations` restarts,
replaces, backs up and restores nodes under writes. `pause` compares how long a large write delays another client with
Redis and two replicas. `slow_link` sends a value that takes longer than every timeout, and needs root.
The peak is the kernel's high-water mark of each process, so a brief one counts too.
"""

import contextlib
import itertools
import os
import re
import shutil
import statistics
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import stage
from memory_commands import CONSTANT, EXPANSIONS, GENERIC, MIB, TYPES, rows

# isort: split
from resp import Connection, Refusal, command
from strong_cluster import strong_cluster, strong_mode

from cluster import cli_bin, eventually

FILLER = b"f" * 8000


class Client(Connection):
    """Counts the bytes of its replies."""

    def __init__(self, node):
        super().__init__(node.host, node.port, 120)
        self.received = 0

    def exactly(self, size):
        self.received += size + 6
        return super().exactly(size)

    def must(self, commands, window=100):
        for reply in self.pipelined([command(*words) for words in commands], window):
            assert not isinstance(reply, Refusal), f"cannot prepare the data: {reply}"

    def used_bytes(self):
        lines = self.ask("INFO", "memory").decode().splitlines()
        return next(int(line.split(":")[1]) for line in lines if line.startswith("used_memory:"))


def start(mode, limit, *options):
    return (strong_mode if mode == "strong" else strong_cluster)("--max-memory", str(limit), *options)


def reset_peaks(nodes):
    for node in nodes:
        Path(f"/proc/{node.pid}/clear_refs").write_text("5")


def peak(nodes):
    return max(node.resident_bytes("VmHWM") for node in nodes)


def fill(client, bytes_wanted, numbers):
    """Adds or replaces strings, up to this much data."""
    missing = max(bytes_wanted - client.used_bytes(), 0) // (len(FILLER) + 300)
    client.must(["SET", f"filler:{n}", FILLER] for n in itertools.islice(numbers, missing))


def is_refusal_for_size(reply):
    return str(reply).startswith(("OOM", "BUSY")) or "limit" in str(reply) or "exceed" in str(reply)


def check_table(client):
    listed = {row[0].lower() for text in [GENERIC, *(text for *_, text in TYPES.values())] for row in rows(text)}
    missing = {name.decode() for name, *_ in client.ask("COMMAND")} - listed - set(CONSTANT.split())
    stage.say("commands that are neither in the table nor constant", sorted(missing), "none", not missing)


def run_row(cluster, client, row, limit):
    """Returns the peak, its bound and the reply."""
    dumped = {"DUMPED": lambda: [client.ask("DUMP", "big")]}
    expand = {**EXPANSIONS, **dumped}
    request = command(*(word for name in row for word in (expand[name]() if name in expand else [name])))
    reset_peaks(cluster.nodes)
    client.received = 0
    client.send(request)
    reply = client.read()
    # Every replica applies the change before it acknowledges a later one.
    client.must([["SET", "marker", 1], ["WAIT", 2, 20_000]] * 2, 1)
    return peak(cluster.nodes), 2 * limit + max(len(request), client.received), reply


def commands(mode):
    limit, numbers, highest, refused, count = 128 * MIB, itertools.count(), 0, [], 0
    with start(mode, limit, "--eviction", "allkeys-lru") as cluster:
        # In strong mode, a follower forwards the requests and replies.
        client = Client(cluster.leader_first()[1] if mode == "strong" else cluster.nodes[0])
        check_table(client)
        for name, (build, small, own) in TYPES.items():
            if options.types and name not in options.types:
                continue
            size = None
            for row in rows(own) + ([] if name == "search index" else rows(GENERIC)):
                if options.commands and row[0] not in options.commands or (mode, row[0]) == ("lww", "SWAPDB"):
                    continue
                client.must([["DEL", "out"], ["DEL", "small"], small.split()])
                if not size or abs((client.ask("MEMORY", "USAGE", "big") or 0) - size) > size / 5:
                    # A full node may lack the memory to build it.
                    client.must([["FLUSHALL"], small.split(), ["WAIT", 2, 20_000]], 1)
                    eventually(lambda: client.used_bytes() < limit / 4, "the flushed keys are freed")
                    client.must(build(), 1000 if name in ("stream", "search index") else 1)
                    client.must([["WAIT", 2, 20_000]])
                    size = client.ask("MEMORY", "USAGE", "big")
                fill(client, limit * 9 // 10, numbers)
                client.ask("TOUCH", "big", "small")
                resident, bound, reply = run_row(cluster, client, row, limit)
                what, count = f"{mode}, {name}: {' '.join(row):.40}", count + 1
                if isinstance(reply, Refusal):
                    refused.append(row[0])
                    if options.verbose or not is_refusal_for_size(reply):
                        stage.say(what, reply, "no other error than OOM or BUSY", is_refusal_for_size(reply))
                if options.verbose or resident > bound:
                    stage.say(what, stage.mib(resident), stage.mib(bound), resident <= bound)
                highest = max(highest, resident / bound)
                if row[0] in ("RENAME", "RENAMENX") and not isinstance(reply, Refusal):
                    client.must([["RENAME", "out", "big"]])
                elif row[0] == "SWAPDB":
                    client.must([row])
                elif row[0] == "MOVE" and not isinstance(reply, Refusal):
                    client.must([["SELECT", 1], ["MOVE", "big", 0], ["SELECT", 0]])
                elif "DB" in row:
                    client.must([["SELECT", 1], ["DEL", "out"], ["SELECT", 0]])
    stage.say(f"{mode}: the highest peak of {count} commands", f"{highest:.2f} of its bound")
    stage.say(f"{mode}: refused for their size", " ".join(sorted(set(refused))))


@contextlib.contextmanager
def writing(cluster, errors):
    """Overwrites strings through whichever node runs. As client libraries do, it reconnects when a node stops."""
    stop = threading.Event()

    def write():
        batches = ([command("SET", f"filler:{(n + i) % 20_000}", FILLER) for i in range(50)] for n in itertools.count(0, 50))
        for index in itertools.cycle(range(3)):
            with contextlib.suppress(OSError), contextlib.closing(Client(cluster.nodes[index])) as client:
                while not stop.wait(0.02):
                    errors.extend(reply for reply in client.pipelined(next(batches)) if isinstance(reply, Refusal))
            if stop.is_set():
                return

    thread = threading.Thread(target=write)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()


def operations(mode):
    limit, errors = 512 * MIB, []

    def measure(what, nodes, action):
        reset_peaks(nodes)
        result = action()
        eventually(lambda: all(node.status(10)["safe_to_stop"] for node in nodes), "all copies are complete", 120, 0.2)
        resident = max(peak(nodes), result or 0)
        stage.say(f"{mode}: {what}", stage.mib(resident), stage.mib(2 * limit), resident < 2 * limit)

    def restart(index, loses_disk=False):
        old = cluster.nodes[index]
        resident = peak([old])
        old.stop()
        if loses_disk:
            shutil.rmtree(old.options[old.options.index("--data-dir") + 1])
        cluster.nodes[index] = old.again([node.address for node in cluster.nodes if node.alive()])
        cluster.wait_for_members()
        return resident

    def cli(nodes, *words):
        process = subprocess.Popen([cli_bin(), nodes[0].address, *words], stderr=subprocess.DEVNULL)
        resident = 0
        while process.poll() is None:
            found = re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())
            resident = int(found[1]) * 1024 if found else resident
            time.sleep(0.05)
        stage.say(f"{mode}: trellis-cli {words[0]} itself", stage.mib(resident), "success", process.returncode == 0)

    def ask(*words):
        [reply] = Client(cluster.nodes[0]).pipelined([command(*words)])
        errors.extend([reply] if isinstance(reply, Refusal) else [])

    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        backup = str(Path(folder, "backup"))
        with start(mode, limit, "--eviction", "allkeys-lru") as cluster:
            client = Client(cluster.nodes[0])
            for first in range(0, 100_000, 1000):
                client.ask("HSET", "big", *(word for n in range(first, first + 1000) for word in (n, b"v" * 1000)))
            fill(client, limit * 9 // 10, itertools.count())
            keys = client.ask("DBSIZE")
            with writing(cluster, errors):
                for index in range(3):
                    measure(f"restart of node {index}", cluster.nodes, lambda index=index: restart(index))
                measure("a replaced disk", cluster.nodes, lambda: restart(1, loses_disk=True))
                measure("a backup", cluster.nodes, lambda: cli(cluster.nodes, "backup", backup))
                for words in ["RENAME big renamed", "COPY renamed copy", "DEL renamed", "DEL copy"]:
                    measure(words, cluster.nodes, lambda words=words: ask(*words.split()))
        with start(mode, limit, "--eviction", "allkeys-lru") as cluster, writing(cluster, errors):
            measure("a restore", cluster.nodes, lambda: cli(cluster.nodes, "restore", backup))
            client = Client(cluster.nodes[0])
            restored = client.ask("DBSIZE"), client.ask("HLEN", "big")
            stage.say(f"{mode}: keys and fields restored", restored, (keys, 100_000), restored == (keys, 100_000))
    others = [error for error in errors if not str(error).startswith("OOM")]
    stage.say(f"{mode}: failed writes", f"{len(errors)} {others[:1]}", "only OOM", not others)


def longest_wait(node, value):
    """How long a counter waits at most while another client stores the value."""
    counter, writer, longest = Client(node), Client(node), 0
    request = command("SET", "large", value)
    thread = threading.Thread(target=lambda: (writer.send(request), writer.read(), time.sleep(0.5)))
    thread.start()
    while thread.is_alive():
        began = time.monotonic()
        counter.ask("INCR", "counter")
        longest = max(longest, time.monotonic() - began)
        time.sleep(0.001)
    return longest


def pause(_):
    from replicated_servers import Valkey

    value = os.urandom(100 * MIB)
    with contextlib.ExitStack() as stack:
        cluster, peer = stack.enter_context(strong_mode()), Valkey(stack, options.server)
        term = cluster.groups()[0]["term"]
        waits = [[longest_wait(node, value) for node in (cluster.leader_first()[0], peer.nodes[0])] for _ in range(9)]
        own, theirs = (statistics.median(column) for column in zip(*waits, strict=True))
        got = f"{own * 1000:.0f} ms, and {theirs * 1000:.0f} ms in {Path(options.server).name}"
        stage.say("a write of 100 MiB delays others by", got, "at most twice", own <= 2 * theirs)
        elections = cluster.groups()[0]["term"] - term
        stage.say("elections", elections, 0, not elections)


def slow_link(_):
    import netns
    from sites import Site, distant

    network, value = netns.inside(3), os.urandom(100 * MIB)
    with distant(network, 1, 200), Site(network, "--mode", "strong") as site:
        for n in range(3):
            site.start(n)
        site.await_complete()
        leader = int(site.status(0)["leader"][1:])
        client, began = site.client((leader + 1) % 3), time.monotonic()
        client.connection.update_current_socket_timeout(120)
        is_stored = client.set("large", value) and client.get("large") == value
        got = f"{time.monotonic() - began:.0f} s"
        stage.say("SET and GET of 100 MiB through a follower at 200 Mbit/s", got, "no error", is_stored)
        losses = sum((site.folder / f"n{n}.log").read_text().count("group has no leader") for n in range(3))
        stage.say("nodes that lost their leader", losses, 0, not losses)


parts = {run.__name__: run for run in (commands, operations, pause, slow_link)}
parser = stage.arguments(__doc__)
parser.add_argument("part", choices=parts)
parser.add_argument("--mode", choices=["strong", "lww"], default="strong", help="the cluster's mode")
parser.add_argument("--types", nargs="+", choices=TYPES, help="run only the rows of these types")
parser.add_argument("--commands", nargs="+", help="run only the rows of these commands")
parser.add_argument("--verbose", action="store_true", help="print every row")
parser.add_argument("--server", default=os.environ.get("REDIS_SERVER", "redis-server"), help="the peer for `pause`")
options = stage.parsed(parser)
stage.part(parts[options.part], options.mode)
stage.finish()
