"""Measures transactions and scripts over keys without hash tags. Figures are medians of alternating runs.

bullmq-one, bullmq-three: jobs per second on default nodes, beside Valkey with as many copies. A run adds jobs one by
one and then processes them; the goal is for both phases together. NODE_PATH locates BullMQ.
multi: transactions of 1,000 SETs per second on three default nodes, beside Valkey with two replicas. Each connection
has its own keys and one transaction in flight.
instructions: user-space instructions per GET, SET and MGET of ten keys on one node, beside --baseline. callgrind counts
them, because many virtual machines have no hardware counters. There are 50 connections.

Values have 64 bytes, and clients use the first node. valkey-server is taken from PATH.
"""

import contextlib
import itertools
import json
import os
import re
import shutil
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, partial
from pathlib import Path
from statistics import median
from unittest import mock

import stage

# isort: split
from cluster_benchmark import ask, cpu_seconds, output_of, own, trellis, valkey, wait_until_idle
from resp import Connection, command, load

from cluster import Node, eventually

VALUE = b"x" * 64
MULTI_SETS = 1000
MULTIS_PER_CONNECTION = 10
MULTI_REPLY = b"+OK\r\n" + b"+QUEUED\r\n" * MULTI_SETS + b"*%d\r\n" % MULTI_SETS + b"+OK\r\n" * MULTI_SETS
COUNTED_CONNECTIONS = 50
COUNTED_KEYS = 2000
# A node does extra work every few seconds. Most runs of this length miss it, so it does not change their median.
COUNTED_SECONDS = 0.5
VALUE_REPLY = b"$%d\r\n%s\r\n" % (len(VALUE), VALUE)


def key(n):
    return b"key:%012d" % n


# For each command: request n, its reply, and the largest permitted ratio to the baseline.
COUNTED_COMMANDS = {
    "GET": (lambda n: command("GET", key(n % COUNTED_KEYS)), VALUE_REPLY, 1.03),
    "SET": (lambda n: command("SET", key(n % COUNTED_KEYS), VALUE), b"+OK\r\n", 1.03),
    "MGET": (
        lambda n: command("MGET", *(key((n * 10 + i) % COUNTED_KEYS) for i in range(10))),
        b"*10\r\n" + VALUE_REPLY * 10,
        1.15,
    ),
}


def connect(stack, node):
    return stack.enter_context(contextlib.closing(Connection(node.host, node.port, 60))).socket


def expect(connection, reply):
    """Compares bytes instead of parsing them, so that the client is much faster than the server."""
    received = 0
    while received < len(reply):
        data = connection.recv(len(reply) - received)
        assert data, "the server closed the connection"
        assert reply.startswith(data, received), f"unexpected reply: {data[max(0, data.find(b'-')) :][:200]!r}"
        received += len(data)


def alternate(sides, rounds):
    """Calls both sides in turns, after a warm-up of each. Returns the results of each side."""
    runs = [], []
    for turn in range(rounds + 1):
        for index in (1, 0) if turn % 2 else (0, 1):
            runs[index].append(sides[index]())
    return [each[1:] for each in runs]


def ratio_of(runs, field):
    """Returns the ratio of the medians, and a description with the range of the ratios of single rounds."""
    ours, theirs = ([run[field] for run in each] for each in runs)
    ratio, rounds = median(ours) / median(theirs), [a / b for a, b in zip(ours, theirs, strict=True)]
    return ratio, f"{ratio:.3f} ({min(rounds):.3f} to {max(rounds):.3f}): {median(ours):,.0f} / {median(theirs):,.0f}"


def start_both(stack, copies):
    return trellis(copies, stack=stack), valkey(copies - 1, stack)


def bullmq_client(stack, nodes, options):
    """Returns a function that measures one run. All runs share a process, so that its code stays compiled."""
    log = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-")), "bullmq.log")
    script = Path(__file__).with_name("transactions_bullmq.mjs")
    program = ["node", script, str(nodes[0].port), str(options.concurrency)]
    with log.open("w") as stderr:
        process = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr, text=True)
    stack.enter_context(process)
    stack.callback(process.kill)

    def measure():
        cpu_before = cpu_seconds(nodes)
        print(options.seconds, file=process.stdin, flush=True)
        line = process.stdout.readline()
        assert line, f"BullMQ failed: {re.findall(r'Error.*: .*', log.read_text())[:1] or log.read_text()}"
        wait_until_idle(nodes)
        cpu = cpu_seconds(nodes) - cpu_before
        ask(nodes[0], "FLUSHALL")
        wait_until_idle(nodes)
        run = json.loads(line)
        seconds = {"add": run["add"], "process": run["process"], "both": run["add"] + run["process"]}
        return {phase: run["jobs"] / each for phase, each in seconds.items()} | {"cpu_us": cpu / run["jobs"] * 1e6}

    return measure


def bullmq(stack, copies, goal, options):
    runs = alternate([bullmq_client(stack, nodes, options) for nodes in start_both(stack, copies)], options.rounds)
    ratio, figures = ratio_of(runs, "both")
    what = f"BullMQ jobs/s over Valkey, {copies} node(s), concurrency {options.concurrency}"
    stage.say(what, figures, f"at least {goal}", ratio >= goal)
    for phase in ("add", "process"):
        stage.say(f"  {phase} alone", ratio_of(runs, phase)[1])
    stage.say("  CPU µs per job, all servers", ratio_of(runs, "cpu_us")[1])


def bullmq_one(stack, options):
    bullmq(stack, 1, 0.8, options)


def bullmq_three(stack, options):
    bullmq(stack, 3, 0.25, options)


def transactions_for(connection):
    def transaction(first):
        sets = (command("SET", key(n), VALUE) for n in range(first, first + MULTI_SETS))
        return b"".join((command("MULTI"), *sets, command("EXEC")))

    return [transaction((connection * MULTIS_PER_CONNECTION + n) * MULTI_SETS) for n in range(MULTIS_PER_CONNECTION)]


def multi_rate(nodes, transactions, seconds):
    """`transactions` has a list of encoded transactions for each connection."""

    def drive(connection, requests):
        count = 0
        while time.monotonic() < start + seconds:
            connection.sendall(requests[count % len(requests)])
            expect(connection, MULTI_REPLY)
            count += 1
        return count

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(len(transactions)) as pool:
        connections = [connect(stack, nodes[0]) for _ in transactions]
        start, cpu_before = time.monotonic(), time.process_time()
        count = sum(pool.map(drive, connections, transactions))
        elapsed, cpu = time.monotonic() - start, time.process_time() - cpu_before
    wait_until_idle(nodes)
    return {"rate": count / elapsed, "client_cpu": cpu / elapsed}


def multi(stack, options):
    both = start_both(stack, 3)
    for connections in options.connections:
        transactions = [transactions_for(n) for n in range(connections)]
        runs = alternate([partial(multi_rate, nodes, transactions, options.seconds) for nodes in both], options.rounds)
        ratio, figures = ratio_of(runs, "rate")
        stage.say(f"MULTI/s over Valkey, 3 nodes, {connections} connection(s)", figures, "at least 0.5", ratio >= 0.5)
        shares = (f"{median(run['client_cpu'] for run in each):.0%}" for each in runs)
        stage.say("  share of a core that the client uses", " / ".join(shares))


class CountedNode:
    """A node under callgrind, with its keys loaded. `stack` stops it."""

    def __init__(self, stack, binary, threads):
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-")))
        self.pipes = f"--vgdb-prefix={self.folder}/vgdb"
        prefix = ["valgrind", "--tool=callgrind", "--instr-atstart=no", "--fair-sched=yes", self.pipes]
        prefix.append(f"--callgrind-out-file={self.folder}/counts")
        with mock.patch.dict(os.environ, TRELLIS_BIN=binary):
            self.node = own(stack, Node(options=["--threads", str(threads)], prefix=prefix))
        eventually(self.node.ready, "the node is ready", 60, 0.1)
        load(self.node.host, self.node.port, [(key(n), VALUE) for n in range(COUNTED_KEYS)], 100)
        self.connections = [connect(stack, self.node) for _ in range(COUNTED_CONNECTIONS)]
        self.control("instrumentation", "on")

    def control(self, *words):
        # Without ptrace, vgdb waits until one of the node's timers fires.
        output_of("vgdb", self.pipes, f"--pid={self.node.pid}", "--max-invoke-ms=0", *words)

    def count(self, action):
        """Returns the result of `action`, the instructions that the node executes meanwhile, and the seconds."""
        self.control("zero")
        start = time.monotonic()
        result = action()
        self.control("dump")
        seconds = time.monotonic() - start
        (dump,) = self.folder.glob("counts.*")
        total = int(re.search(r"^totals: (\d+)", dump.read_text(errors="replace"), re.MULTILINE)[1])
        dump.unlink()
        return result, total, seconds

    def send(self, batches, replies):
        """Keeps one batch in flight on each connection, and returns the number of batches sent."""
        deadline, sent = time.monotonic() + COUNTED_SECONDS, 0
        for connection in itertools.cycle(self.connections):
            if sent >= COUNTED_CONNECTIONS:
                if time.monotonic() > deadline:
                    break
                expect(connection, replies)
            connection.sendall(batches[sent % len(batches)])
            sent += 1
        for connection in self.connections:
            expect(connection, replies)
        return sent

    @cached_property
    def idle_rate(self):
        """Instructions per second without requests. Like the median of the runs, this excludes occasional work."""
        samples = [self.count(partial(time.sleep, 1)) for _ in range(5)]
        return median(total / seconds for _, total, seconds in samples)

    def measure(self, batches, reply, depth):
        """Subtracts the work of timers, whose share would otherwise grow with callgrind's slowdown."""
        sent, total, seconds = self.count(partial(self.send, batches, reply * depth))
        return {"instructions": (total - self.idle_rate * seconds) / (sent * depth)}


def compare_instructions(nodes, threads, name, depth, options):
    request, reply, goal = COUNTED_COMMANDS[name]
    batches = [b"".join(request(n * depth + i) for i in range(depth)) for n in range(COUNTED_KEYS)]
    runs = alternate([partial(node.measure, batches, reply, depth) for node in nodes], options.counted_rounds)
    ratio, figures = ratio_of(runs, "instructions")
    what = f"instructions per {name}, {threads} thread(s), pipeline {depth}"
    stage.say(what, figures, f"at most {goal}", ratio <= goal)


def instructions(_stack, options):
    if not options.baseline:
        stage.say("instructions", "skipped without --baseline")
        return
    for threads in options.threads:
        with contextlib.ExitStack() as stack:
            nodes = [CountedNode(stack, binary, threads) for binary in (options.bin, options.baseline)]
            for name, depth in itertools.product(options.commands, options.pipelines):
                compare_instructions(nodes, threads, name, depth, options)


def positive(kind):
    def number(text):
        if kind(text) <= 0:
            raise ValueError
        return kind(text)

    return number


def main():
    parts = {part.__name__.replace("_", "-"): part for part in (bullmq_one, bullmq_three, multi, instructions)}
    parser = stage.arguments(__doc__)
    add, count, commands = parser.add_argument, positive(int), list(COUNTED_COMMANDS)
    add("--parts", nargs="+", choices=parts, default=list(parts), help="measurements to run")
    add("--rounds", type=count, default=5, help="runs per server and rate, after one warm-up")
    add("--seconds", type=positive(float), default=1, help="duration of a run; for BullMQ, of its first phase")
    add("--concurrency", type=count, default=50, help="BullMQ: the worker's concurrency, and additions in flight")
    add("--connections", nargs="+", type=count, default=[1, 8], help="multi: numbers of connections")
    add("--baseline", help="instructions: an earlier Trellis binary")
    add("--commands", nargs="+", choices=commands, default=commands, help="instructions: the commands")
    add("--threads", nargs="+", type=count, default=[1, 2], help="instructions: numbers of data threads")
    add("--pipelines", nargs="+", type=count, default=[1, 16], help="instructions: pipeline depths")
    add("--counted-rounds", type=count, default=7, help="instructions: runs per binary, after one warm-up")
    options = stage.parsed(parser)
    programs = [options.bin]
    if set(options.parts) - {"instructions"}:
        programs.append("valkey-server")
    if "instructions" in options.parts and options.baseline:
        programs += [options.baseline, "valgrind", "vgdb"]
    if missing := [program for program in programs if not shutil.which(program)]:
        parser.error(f"not found: {', '.join(missing)}")
    if "valkey-server" in programs:
        print(output_of("valkey-server", "--version").partition(" sha=")[0])
    for name in options.parts:
        with contextlib.ExitStack() as stack:
            stage.part(parts[name], stack, options)
    stage.finish()


if __name__ == "__main__":
    main()
