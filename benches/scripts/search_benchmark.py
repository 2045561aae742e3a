#!/usr/bin/env python3
"""Measures search on one node, alone or beside a Redis with its search module, over hashes of WordNet glosses.

memory: resident memory of the documents and of their index.
build: the time to index existing keys, and how long another client's GET waits meanwhile.
latency: selective queries on one connection, which should depend little on the number of documents.
queries: throughput of tag, range and text queries that return ten documents.
writes: throughput of HSET that changes every indexed field of a document.

Each size has its own servers. All of them run at once and take turns, so that a change in the machine's speed affects
the comparison of sizes as little as that of servers.
"""

import argparse
import contextlib
import itertools
import math
import os
import random
import re
import selectors
import shlex
import shutil
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import mean, median
from typing import Any, NamedTuple, TypeVar

import import_paths  # noqa: F401
import servers
import stage
from benchmark_servers import ask, own, trellis, wait_until_idle
from cluster_benchmark import print_cells
from collections_benchmark import connect, send, settled_bytes
from resp import Refusal, command

from cluster import eventually, free_port

T = TypeVar("T")

INDEX = "glosses"
SCHEMA = "title TEXT body TEXT category TAG owner TAG serial NUMERIC"
# By default Redis returns partial results after 500 ms, without an error.
QUERY_OPTIONS = ("SCORER", "BM25STD", "LIMIT", 0, 10, "TIMEOUT", 4000, "DIALECT", 2)
WORDNET_FILES = ("data.noun", "data.verb", "data.adj", "data.adv")
# The default stop words that are long enough to be chosen for a query.
STOP_WORDS = {"their", "there", "these"}
# The number of documents that share an owner or a rare word, or lie in a narrow range.
SELECTIVE_MATCHES = 10
DOCUMENTS_MIN = 1_000
CONNECTIONS = 8
PIPELINE = 16
DISTINCT_REQUESTS = 50_000
CHECKED_QUERIES = 30
LOAD_BATCH = 10_000
GET_PAUSE_SECONDS = 0.001
BUILD_SECONDS_MAX = 600
REPLY_SECONDS_MAX = 60

GET_WAIT_MS_MAX = 50
# For ten times as many documents.
BUILD_GROWTH_MAX = 12
LATENCY_GROWTH_MAX = 2


class Gloss(NamedTuple):
    title: str
    text: str
    category: str


def read_glosses(folder: Path) -> Iterator[Gloss]:
    """See wndb(5). The category is one of the 45 lexicographer files."""
    for name in WORDNET_FILES:
        for line in (folder / name).read_text().splitlines():
            # The lines of the licence are indented.
            if not line.startswith(" "):
                head, _, text = line.partition(" | ")
                _, category, _, _, word, *_ = head.split()
                # No value starts with a minus sign, so that `throughput` can find errors without parsing.
                yield Gloss(word.replace("_", " ").lstrip("-"), text.strip(" -"), f"category{category}")


class Corpus:
    """Generates the same documents and queries on every run."""

    def __init__(self, folder: Path) -> None:
        self.glosses = list(read_glosses(folder))
        self.categories = sorted({gloss.category for gloss in self.glosses})
        counts = Counter(word for gloss in self.glosses for word in re.findall(r"\b[a-z]{5,}\b", gloss.text))
        self.common_words = [word for word, _ in counts.most_common(30) if word not in STOP_WORDS]

    def documents(self, size: int, version: int = 0) -> Iterator[bytes]:
        """One HSET per document. A body has two glosses at every size, so that sizes differ only in the count."""
        rng = random.Random(version)
        serials, owners, rare_words = (rng.sample(range(size), size) for _ in range(3))
        for n in range(size):
            first, second = rng.choices(self.glosses, k=2)
            body = f"{first.text}; {second.text} rare{rare_words[n] // SELECTIVE_MATCHES}"
            owner, serial = f"owner{owners[n] // SELECTIVE_MATCHES}", version * size + serials[n]
            fields = ("title", first.title, "body", body, "category", first.category, "owner", owner, "serial", serial)
            yield command("HSET", f"doc:{n}", *fields)

    def queries(self, size: int) -> list["Query"]:
        rng = random.Random(0)

        def group() -> int:
            return rng.randrange(size // SELECTIVE_MATCHES)

        def serials(count: int) -> str:
            first = rng.randrange(size - count)
            return f"@serial:[{first} {first + count - 1}]"

        def query(name: str, text: Callable[[], str], is_selective: bool) -> Query:
            texts = [text() for _ in range(DISTINCT_REQUESTS if is_selective else 1_000)]
            return Query(name, texts, is_selective)

        return [
            query("tag, owner", lambda: f"@owner:{{owner{group()}}}", True),
            query("tag, category", lambda: f"@category:{{{rng.choice(self.categories)}}}", False),
            query("range, narrow", lambda: serials(SELECTIVE_MATCHES), True),
            query("range, 2%", lambda: serials(size // 50), False),
            query("text, rare word", lambda: f"rare{group()}", True),
            query("text, common word", lambda: rng.choice(self.common_words), False),
            query("text, two common words", lambda: " ".join(rng.sample(self.common_words, 2)), False),
        ]


class Query:
    """One kind of query, with varying arguments."""

    def __init__(self, name: str, texts: list[str], is_selective: bool) -> None:
        self.name, self.texts, self.is_selective = name, texts, is_selective
        self.requests = [command("FT.SEARCH", INDEX, text, *QUERY_OPTIONS) for text in texts]


@dataclass(frozen=True)
class Side:
    """One server with `size` documents."""

    name: str
    size: int
    server: Any


def start_trellis(stack: contextlib.ExitStack, options: argparse.Namespace) -> Any:
    flags = ["--threads", str(options.threads)]
    if options.mode == "strong":
        flags += ["--mode", "strong", "--data-dir", stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-"))]
    (node,) = trellis(1, *flags, stack=stack)
    return node


def start_peer(stack: contextlib.ExitStack, options: argparse.Namespace) -> Any:
    port = free_port()
    peer = own(stack, servers.started(shlex.split(options.peer.replace("{port}", str(port))), port, servers.ping))
    is_server = b"process_id:%d\r\n" % peer.pid in ask(peer, "INFO", "server")
    assert is_server, "--peer must run the server in the foreground; a wrapper script must use exec"
    return peer


def chunks(requests: Iterable[bytes], count: int) -> Iterator[list[bytes]]:
    remaining = iter(requests)
    while chunk := list(itertools.islice(remaining, count)):
        yield chunk


def index_info(server: Any) -> dict[str, Any]:
    (reply,) = send(server, command("FT.INFO", INDEX))
    # Servers differ in whether the names are simple or bulk strings.
    return {name.decode() if isinstance(name, bytes) else name: value for name, value in zip(reply[::2], reply[1::2])}


def expect_indexed(side: Side) -> None:
    indexed = int(index_info(side.server)["num_docs"])
    assert indexed == side.size, f"{side.name} has indexed {indexed:,} of {side.size:,} documents"


class Build(NamedTuple):
    seconds: float
    get_waits_ms: list[float]


def get_waits_ms(server: Any, done: threading.Event) -> list[float]:
    """Pauses between requests, so that they take little CPU time from the build."""
    waits = []
    with connect(server) as connection:
        while True:
            start = time.perf_counter()
            connection.ask("GET", "probe")
            waits.append((time.perf_counter() - start) * 1e3)
            if done.wait(GET_PAUSE_SECONDS):
                return waits


def build_index(side: Side) -> Build:
    server, done = side.server, threading.Event()
    if ask(server, "FT._LIST"):
        send(server, command("FT.DROPINDEX", INDEX))
    wait_until_idle([server])
    with ThreadPoolExecutor(1) as pool:
        waits = pool.submit(get_waits_ms, server, done)
        try:
            start = time.perf_counter()
            send(server, command("FT.CREATE", INDEX, "ON", "HASH", "PREFIX", 1, "doc:", "SCHEMA", *SCHEMA.split()))
            eventually(lambda: not int(index_info(server)["indexing"]), "the index is built", BUILD_SECONDS_MAX, 0.01)
            seconds = time.perf_counter() - start
        finally:
            done.set()
    expect_indexed(side)
    return Build(seconds, waits.result())


def latency_us(side: Side, requests: Iterator[bytes], seconds: float) -> float:
    """The median time to the first byte of a reply. Parsing the reply would take longer than the query."""
    waits, deadline = [], time.perf_counter() + seconds
    with connect(side.server) as connection:
        for request in requests:
            start = time.perf_counter()
            connection.send(request)
            connection.file.peek(1)
            waits.append((time.perf_counter() - start) * 1e6)
            reply = connection.read()
            assert not isinstance(reply, Refusal), f"{side.name} replied {reply}"
            if time.perf_counter() > deadline:
                break
    return median(waits)


class Run(NamedTuple):
    rate: float
    server_cpu_us: float
    client_cpu_share: float


def throughput(side: Side, batches: Iterator[bytes], depth: int, seconds: float) -> Run:
    """Keeps one batch in flight on each connection. A batch ends with PING, so the replies need no parsing."""
    with contextlib.ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        sockets = [stack.enter_context(connect(side.server)).socket for _ in range(CONNECTIONS)]
        server_cpu, client_cpu, start = side.server.cpu_seconds(), time.process_time(), time.perf_counter()
        for socket in sockets:
            selector.register(socket, selectors.EVENT_READ, (socket, bytearray(b"\n")))
            socket.sendall(next(batches))
        completed = 0
        while selector.get_map():
            events = selector.select(REPLY_SECONDS_MAX)
            assert events, f"{side.name} did not reply within {REPLY_SECONDS_MAX} s"
            for key, _ in events:
                socket, replies = key.data
                data = socket.recv(1 << 16)
                assert data, f"{side.name} closed the connection"
                replies += data
                error = replies.find(b"\n-")
                assert error < 0, f"{side.name} replied {bytes(replies[error + 1 : error + 200])!r}"
                # Enough to recognize an error or PONG that is split between two reads.
                del replies[: -len(b"+PONG\r\n")]
                if replies == b"+PONG\r\n":
                    completed += depth
                    if time.perf_counter() < start + seconds:
                        socket.sendall(next(batches))
                    else:
                        selector.unregister(socket)
        elapsed = time.perf_counter() - start
        server_cpu, client_cpu = side.server.cpu_seconds() - server_cpu, time.process_time() - client_cpu
    return Run(completed / elapsed, server_cpu / completed * 1e6, client_cpu / elapsed)


def interleave(measures: dict[Side, Callable[[], T]], rounds: int) -> dict[Side, list[T]]:
    """Measures the sides in turns, and reverses their order in each round."""
    runs: dict[Side, list[T]] = {side: [] for side in measures}
    for turn in range(rounds):
        for side in reversed(measures) if turn % 2 else measures:
            runs[side].append(measures[side]())
    return runs


def print_heading(title: str, *columns: str) -> None:
    print(f"\n{title}\n")
    print_cells(*columns)
    print_cells("---", *["---:"] * (len(columns) - 1))


class Benchmark:
    """The servers of all sizes, and the parts that measure them. `stack` stops the servers."""

    def __init__(self, stack: contextlib.ExitStack, options: argparse.Namespace) -> None:
        self.options, self.corpus = options, Corpus(options.wordnet)
        self.sizes: list[int] = sorted(set(options.documents))
        starts = {"Trellis": start_trellis} | ({"Peer": start_peer} if options.peer else {})
        self.columns = ["Trellis", "Peer", "Trellis / peer"] if options.peer else ["Trellis"]
        self.sides = {size: [Side(name, size, starts[name](stack, options)) for name in starts] for size in self.sizes}
        self.all_sides = [side for sides in self.sides.values() for side in sides]
        self.queries_by_size = {size: self.corpus.queries(size) for size in self.sizes}

        self.empty_bytes = self.resident_bytes()
        for size, sides in self.sides.items():
            for chunk in chunks(self.corpus.documents(size), LOAD_BATCH):
                for side in sides:
                    send(side.server, *chunk)
        for side in self.all_sides:
            send(side.server, command("SET", "probe", "value"))
        self.loaded_bytes = self.resident_bytes()
        # Memory is measured after the first build, because an allocator may retain the pages of a dropped index.
        self.first_builds = {side: build_index(side) for side in self.all_sides}
        self.indexed_bytes = self.resident_bytes()

    def resident_bytes(self) -> dict[Side, int]:
        return {side: settled_bytes(side.server) for side in self.all_sides}

    def cells(self, size: int, figures: dict[Side, float], form: str) -> list[str]:
        """Each server's figure, and their ratio if there is a peer."""
        values = [figures[side] for side in self.sides[size]]
        ratios = [f"{values[0] / peer:.2f}" if peer else "-" for peer in values[1:]]
        return [format(value, form) for value in values] + ratios

    def print_rows(self, name: str, figures: dict[Side, float], form: str) -> None:
        for size in self.sizes:
            print_cells(name, f"{size:,}", *self.cells(size, figures, form))

    def check_growth(self, name: str, figures: dict[Side, float], tenfold_max: float) -> None:
        for small, large in itertools.pairwise(self.sizes):
            ours, *peers = (figures[b] / figures[a] for a, b in zip(self.sides[small], self.sides[large]))
            limit = tenfold_max ** math.log10(large / small)
            text = f"{ours:.2f}" + "".join(f"; peer {peer:.2f}" for peer in peers)
            stage.say(f"{name}, {large:,} / {small:,} documents", text, f"at most {limit:.3g}", ours <= limit)

    def totals(self) -> None:
        title = f"Matches per query, mean of {CHECKED_QUERIES} queries"
        print_heading(title, "Query", "Documents", *self.columns[:2], "Wrong or different totals")
        for size, sides in self.sides.items():
            for query in self.queries_by_size[size]:
                requests = query.requests[:CHECKED_QUERIES]
                totals = [[send(side.server, request)[0][0] for request in requests] for side in sides]
                expected = [SELECTIVE_MATCHES] * len(requests) if query.is_selective else totals[-1]
                rows = zip(query.texts, expected, zip(*totals))
                wrong = [f"{text} matches {' / '.join(map(str, got))}" for text, n, got in rows if set(got) != {n}]
                print_cells(query.name, f"{size:,}", *(f"{mean(each):,.1f}" for each in totals), str(len(wrong)))
                if wrong:
                    stage.misses.append(f"totals, {size:,} documents: {wrong[0]}")

    def memory(self) -> None:
        print_heading("Growth of resident memory, MiB", "Memory", "Documents", *self.columns)
        for name, before, after in (
            ("documents", self.empty_bytes, self.loaded_bytes),
            ("index", self.loaded_bytes, self.indexed_bytes),
            ("total", self.empty_bytes, self.indexed_bytes),
        ):
            self.print_rows(name, {side: (after[side] - before[side]) / 2**20 for side in after}, ",.1f")

    def build(self) -> None:
        later = interleave({side: partial(build_index, side) for side in self.all_sides}, self.options.builds - 1)
        builds = {side: [first, *later[side]] for side, first in self.first_builds.items()}
        seconds = {side: median(build.seconds for build in builds[side]) for side in builds}
        waits = {side: sorted(wait for build in builds[side] for wait in build.get_waits_ms) for side in builds}
        title = f"Indexing existing keys: the median time of {self.options.builds} build(s), and the waits during all"
        print_heading(title, "Figure", "Documents", *self.columns)
        self.print_rows("build, s", seconds, ".2f")
        self.print_rows("GET p99.9, ms", {side: stage.percentile(waits[side], 0.999) for side in waits}, ".1f")
        self.print_rows("longest GET, ms", {side: waits[side][-1] for side in waits}, ".1f")
        print()
        longest = max(waits[ours][-1] for ours, *_ in self.sides.values())
        goal = f"at most {GET_WAIT_MS_MAX} ms"
        stage.say("longest GET during a build", f"{longest:.1f} ms", goal, longest <= GET_WAIT_MS_MAX)
        self.check_growth("build time", seconds, BUILD_GROWTH_MAX)

    def query_kinds(self) -> Iterator[tuple[Query, dict[int, list[bytes]]]]:
        """Each kind of query, with its requests by size."""
        for queries in zip(*self.queries_by_size.values()):
            yield queries[0], {size: query.requests for size, query in zip(self.sizes, queries)}

    def latency(self) -> None:
        print_heading("Median latency on one connection, µs", "Query", "Documents", *self.columns)
        figures = {}
        for query, requests in self.query_kinds():
            if query.is_selective:
                measures: dict[Side, Callable[[], float]] = {
                    side: partial(latency_us, side, itertools.cycle(requests[side.size]), self.options.seconds / 2)
                    for side in self.all_sides
                }
                runs = interleave(measures, self.options.rounds)
                figures[query.name] = {side: median(runs[side]) for side in runs}
                self.print_rows(query.name, figures[query.name], ",.0f")
        print()
        for name, latencies in figures.items():
            self.check_growth(name, latencies, LATENCY_GROWTH_MAX)

    def print_throughput_heading(self, title: str) -> None:
        title += f" per second on {CONNECTIONS} connections. Near 100% of CPU time, the client limits the rate"
        print_heading(title, "Request", "Documents", "Pipeline", *self.columns, "Server CPU, µs", "Client CPU")

    def compare_throughput(self, name: str, requests: dict[int, list[bytes]], depth: int) -> None:
        measures: dict[Side, Callable[[], Run]] = {}
        for size, sides in self.sides.items():
            full = (chunk for chunk in chunks(requests[size], depth) if len(chunk) == depth)
            batches = [b"".join(chunk) + command("PING") for chunk in full]
            for side in sides:
                measure = partial(throughput, side, itertools.cycle(batches), depth)
                measure(self.options.seconds / 5)
                measures[side] = partial(measure, self.options.seconds)
        runs = interleave(measures, self.options.rounds)
        medians = {side: Run(*map(median, zip(*runs[side]))) for side in runs}
        for size, sides in self.sides.items():
            rates = self.cells(size, {side: medians[side].rate for side in sides}, ",.0f")
            server_cpu = " / ".join(f"{medians[side].server_cpu_us:,.1f}" for side in sides)
            client_cpu = " / ".join(f"{medians[side].client_cpu_share:.0%}" for side in sides)
            print_cells(name, f"{size:,}", str(depth), *rates, server_cpu, client_cpu)

    def queries(self) -> None:
        self.print_throughput_heading("Queries")
        for query, requests in self.query_kinds():
            # A pipeline of broad queries would outlast the run.
            self.compare_throughput(query.name, requests, PIPELINE if query.is_selective else 1)

    def writes(self) -> None:
        def rewrites(size: int) -> list[bytes]:
            """Two versions of the same documents, so that a write changes its document in every cycle."""
            versions = (itertools.islice(self.corpus.documents(size, n), DISTINCT_REQUESTS) for n in (1, 2))
            return list(itertools.chain(*versions))

        self.print_throughput_heading("Writes")
        self.compare_throughput("HSET", {size: rewrites(size) for size in self.sizes}, PIPELINE)
        for side in self.all_sides:
            expect_indexed(side)


# In the order in which they run. The writes are last, because they leave the servers with different documents.
PARTS = ("memory", "build", "latency", "queries", "writes")


def compare(options: argparse.Namespace) -> None:
    setup = f"Trellis in {options.mode} mode with {options.threads} thread(s); {len(os.sched_getaffinity(0))} cores"
    print(f"{setup}; medians of {options.rounds} runs of about {options.seconds:g} s.", flush=True)
    with contextlib.ExitStack() as stack:
        benchmark = Benchmark(stack, options)
        stage.part(benchmark.totals)
        for name in PARTS:
            if name in options.parts:
                stage.part(getattr(benchmark, name))


def main() -> None:
    parser = stage.arguments(__doc__)
    parser.add_argument("--peer", metavar="COMMAND", help="runs the peer in the foreground on {port}; use full paths")
    parser.add_argument("--wordnet", type=Path, default="/usr/share/wordnet", metavar="DIR", help="WordNet's database")
    parser.add_argument("--documents", nargs="+", type=int, default=[100_000, 1_000_000], help="the sizes to compare")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="the parts to run")
    parser.add_argument("--mode", choices=("lww", "strong"), default="lww", help="the mode of the Trellis node")
    parser.add_argument("--threads", type=int, default=1, help="threads of the Trellis node")
    parser.add_argument("--rounds", type=int, default=5, help="runs per figure of latency or throughput")
    parser.add_argument("--builds", type=int, default=2, help="runs per figure of build time")
    parser.add_argument("--seconds", type=float, default=1, help="length of a throughput run; half of it for latency")
    options = stage.parsed(parser)
    if not shutil.which(options.bin):
        parser.error(f"{options.bin} was not found")
    if not all((options.wordnet / name).is_file() for name in WORDNET_FILES):
        parser.error(f"WordNet was not found in {options.wordnet}; install wordnet-base or pass --wordnet")
    if options.peer and "{port}" not in options.peer:
        parser.error("--peer must contain {port}")
    if any(size < DOCUMENTS_MIN or size % SELECTIVE_MATCHES for size in options.documents):
        parser.error(f"--documents must be multiples of {SELECTIVE_MATCHES}, and at least {DOCUMENTS_MIN}")
    if min(options.rounds, options.builds, options.seconds) <= 0:
        parser.error("--rounds, --builds and --seconds must be positive")
    stage.part(compare, options)
    stage.finish()


if __name__ == "__main__":
    main()
