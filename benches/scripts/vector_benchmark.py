#!/usr/bin/env python3
"""Measures vector search on one node beside hnswlib and faiss, and optionally a Redis with its search module.

It needs numpy, hnswlib, faiss-cpu and matplotlib. Build hnswlib from source, so that it uses this processor's vector
instructions. The last 1,000 rows of --embeddings are the queries, and the others are stored. Times are CPU time; a
server's includes its network calls. The sides take turns, and each figure of a query is the median of the rounds.

curves: build time and memory, queries a second at each recall, and a node with a tenth of the vectors.
flat: exact search.
filters: recall with tags that match 0.1%, 1% and 50%.
churn: recall and memory while every vector is replaced twice.
"""

import argparse
import contextlib
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from statistics import median
from typing import Any

import faiss
import hnswlib
import import_paths  # noqa: F401
import numpy as np
import stage
from benchmark_servers import trellis
from cluster_benchmark import print_cells
from collections_benchmark import connect, send, settled_bytes
from matplotlib.figure import Figure
from resp import command
from search_benchmark import index_info, start_peer

from cluster import eventually

Vectors = np.ndarray
# Runs all queries at a width. Returns the numbers of the results, and the CPU time of one query in seconds.
Search = Callable[[int], tuple[Sequence[Sequence[int]], float]]

INDEX = "glosses"
QUERIES = 1_000
K = 10
WIDTHS = (12, 16, 24, 32, 48, 64, 96, 128)
RECALL = 0.95
RECALL_MIN = 0.93
SHARES = (1_000, 100, 2)
PARTS = ("curves", "flat", "filters", "churn")


def cpu_seconds(server: Any) -> float:
    """That of the running threads, which is more precise than `Process.cpu_seconds`."""
    return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{server.pid}/task").glob("*/schedstat")) / 1e9


def nearest(data: Vectors, queries: Vectors, step: int = 1) -> Vectors:
    return step * np.argpartition(-(queries @ data[::step].T), K, axis=1)[:, :K]


def recall(found: Sequence[Sequence[int]], right: Vectors) -> float:
    return sum(len(set(a) & set(b)) for a, b in zip(found, right)) / right.size


def store(server: Any, numbers: Sequence[int], vectors: Vectors) -> None:
    """Returns when the vectors are in the graph."""

    def tags(n: int) -> list[str]:
        return ["g", ",".join(f"in{share}" for share in SHARES if n % share == 0)] if n % 2 == 0 else []

    send(server, *(command("HSET", f"doc:{n}", "v", it.tobytes(), *tags(n)) for n, it in zip(numbers, vectors)))
    eventually(lambda: not index_info(server).get("vectors_waiting"), "the graph is complete", 1800, 0.1)


def fill(server: Any, algorithm: str, data: Vectors) -> float:
    """Returns the CPU time."""
    schema = f"g TAG v VECTOR {algorithm} 6 TYPE FLOAT32 DIM {data.shape[1]} DISTANCE_METRIC COSINE"
    send(server, command("FT.CREATE", INDEX, "PREFIX", 1, "doc:", "SCHEMA", *schema.split()))
    before = server.cpu_seconds()
    store(server, range(len(data)), data)
    return float(server.cpu_seconds() - before)


def on_server(server: Any, queries: Vectors, condition: str = "*") -> Search:
    def search(width: int) -> tuple[list[list[int]], float]:
        text = f"({condition})=>[KNN {K} @v $p{f' EF_RUNTIME {width}' if width else ''} AS d]"
        options = ("SORTBY", "d", "RETURN", 1, "d", "TIMEOUT", 4000, "DIALECT", 2, "PARAMS", 2, "p")
        requests = [command("FT.SEARCH", INDEX, text, *options, query.tobytes()) for query in queries]
        with connect(server) as connection:
            before, replies = cpu_seconds(server), connection.pipelined(requests, 1)
            seconds = cpu_seconds(server) - before
        return [[int(key[4:]) for key in reply[1::2]] for reply in replies], seconds / len(queries)

    return search


def in_process(queries: Vectors, find: Callable[[Vectors, int], Vectors]) -> Search:
    def search(width: int) -> tuple[list[Vectors], float]:
        before = time.thread_time()
        found = [find(query[None], width)[0] for query in queries]
        return found, (time.thread_time() - before) / len(queries)

    return search


def build_hnswlib(data: Vectors, queries: Vectors) -> tuple[Search, float]:
    index, before = hnswlib.Index("cosine", data.shape[1]), time.thread_time()
    index.init_index(len(data), M=16, ef_construction=200)
    index.set_num_threads(1)
    index.add_items(data)

    def find(query: Vectors, width: int) -> Vectors:
        index.set_ef(width)
        return index.knn_query(query, K)[0]

    return in_process(queries, find), time.thread_time() - before


def measure(sides: dict[str, tuple[Search, Vectors]], width: int, rounds: int) -> dict[str, tuple[float, float]]:
    """Each side's recall and CPU time."""
    runs = [{name: search(width) for name, (search, _) in sides.items()} for _ in range(rounds)]
    return {
        name: (recall(runs[0][name][0], right), median(run[name][1] for run in runs)) for name, (_, right) in sides.items()
    }


def plot(curves: dict[str, Vectors], path: Path) -> None:
    figure = Figure(figsize=(6, 3.5), layout="tight")
    axes = figure.add_subplot(xlabel=f"Recall@{K}", ylabel="Queries per CPU second")
    for name, curve in curves.items():
        axes.plot(curve[:, 0], 1 / curve[:, 1], marker="o", label=name)
    axes.set_ylim(bottom=0)
    axes.legend()
    figure.savefig(path, dpi=80)


def expect(what: str, ratio: float, limit: float, is_minimum: bool = False) -> None:
    goal = f"at {'least' if is_minimum else 'most'} {limit}"
    stage.say(what, f"{ratio:.3f}", goal, ratio >= limit if is_minimum else ratio <= limit)


def curves(node: Any, seconds: float, data: Vectors, queries: Vectors, options: argparse.Namespace) -> int:
    """Returns the first width at which the node reaches the wanted recall."""
    (library, library_seconds), right, tenth = build_hnswlib(data, queries), nearest(data, queries), data[::10]
    stage.say("build: Trellis, hnswlib", f"{seconds:.1f} s, {library_seconds:.1f} s")
    expect("build time / hnswlib", seconds / library_seconds, 1.5)
    with contextlib.ExitStack() as stack:
        (small,) = trellis(1, stack=stack)
        fill(small, "HNSW", tenth)
        sides = {"Trellis": (on_server(node, queries), right), "hnswlib": (library, right)}
        if options.peer:
            peer = start_peer(stack, options)
            stage.say("build: Redis", f"{fill(peer, 'HNSW', data):.1f} s")
            sides["Redis"] = (on_server(peer, queries), right)
        sides["a tenth"] = (on_server(small, queries), nearest(tenth, queries))
        rows = [measure(sides, width, options.rounds) for width in WIDTHS]
    print_cells("Width", *(f"{name}: recall, µs" for name in sides))
    for width, row in zip(WIDTHS, rows):
        print_cells(str(width), *(f"{share:.3f}, {1e6 * seconds:.0f}" for share, seconds in row.values()))
    points = {name: np.array([row[name] for row in rows]) for name in sides}
    at_recall = {name: float(np.interp(RECALL, *curve.T)) for name, curve in points.items()}
    stage.say(f"µs at a recall of {RECALL}", ", ".join(f"{name} {1e6 * it:.0f}" for name, it in at_recall.items()))
    expect("query time / hnswlib", at_recall["Trellis"] / at_recall["hnswlib"], 1.3)
    expect("query time / that with a tenth of the vectors", at_recall["Trellis"] / at_recall["a tenth"], 3)
    plot({name: curve for name, curve in points.items() if name != "a tenth"}, options.plot)
    return int(np.ceil(np.interp(RECALL, points["Trellis"][:, 0], WIDTHS)))


def flat(data: Vectors, queries: Vectors, rounds: int) -> None:
    index, right = faiss.IndexFlatIP(data.shape[1]), nearest(data, queries)
    faiss.omp_set_num_threads(1)
    index.add(data)
    with contextlib.ExitStack() as stack:
        (node,) = trellis(1, stack=stack)
        fill(node, "FLAT", data)
        library = in_process(queries, lambda query, _: index.search(query, K)[1])
        row = measure({"Trellis": (on_server(node, queries), right), "faiss": (library, right)}, 0, rounds)
    stage.say("FLAT: recall, ms", ", ".join(f"{name} {it[0]:.3f}, {1e3 * it[1]:.1f}" for name, it in row.items()))
    expect("FLAT throughput / faiss", row["faiss"][1] / row["Trellis"][1], 0.9, True)


def filters(node: Any, data: Vectors, queries: Vectors, width: int) -> None:
    for share in SHARES:
        found, seconds = on_server(node, queries, f"@g:{{in{share}}}")(width)
        share_found = recall(found, nearest(data, queries, share))
        expect(f"recall with a filter of {100 / share:g}%, in {1e6 * seconds:.0f} µs", share_found, RECALL_MIN, True)


def churn(node: Any, data: Vectors, queries: Vectors, width: int) -> None:
    """Replaces 2% at a time. Faster writes would make the node build its graph again instead of repairing it."""
    rng, before = np.random.default_rng(0), settled_bytes(node)
    for count in (1, 2):
        data = rng.permutation(data)
        for numbers in np.array_split(rng.permutation(len(data)), 50):
            store(node, numbers.tolist(), data[numbers])
        found, _ = on_server(node, queries)(width)
        expect(f"recall after replacement {count}", recall(found, nearest(data, queries)), RECALL_MIN, True)
        expect(f"memory after replacement {count} / before", settled_bytes(node) / before, 1.1)


def run(options: argparse.Namespace) -> None:
    rows = np.load(options.embeddings).astype(np.float32)
    rows /= np.linalg.norm(rows, axis=1, keepdims=True)
    data, queries, width = rows[:-QUERIES][: options.vectors], rows[-QUERIES:], options.width
    if "flat" in options.parts:
        flat(data, queries[:100], options.rounds)
    if options.parts == ["flat"]:
        return
    with contextlib.ExitStack() as stack:
        (node,) = trellis(1, stack=stack)
        empty = settled_bytes(node)
        seconds = fill(node, "HNSW", data)
        expect("memory of hashes and index / vectors", (settled_bytes(node) - empty) / data.nbytes, 2.3)
        if "curves" in options.parts:
            width = curves(node, seconds, data, queries, options)
        stage.say(f"recall at a width of {width}", f"{recall(on_server(node, queries)(width)[0], nearest(data, queries)):.3f}")
        if "filters" in options.parts:
            filters(node, data, queries, width)
        if "churn" in options.parts:
            churn(node, data, queries, width)


def main() -> None:
    parser = stage.arguments(__doc__)
    parser.add_argument("--embeddings", type=Path, required=True, help="a .npy file with one vector in each row")
    parser.add_argument("--vectors", type=int, default=100_000, help="the most rows to store")
    parser.add_argument("--peer", metavar="COMMAND", help="starts Redis with search in the foreground, on {port}")
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="the parts to run")
    parser.add_argument("--width", type=int, default=40, help="EF_RUNTIME, unless the part `curves` chooses it")
    parser.add_argument("--rounds", type=int, default=3, help="runs of all queries per figure")
    parser.add_argument("--plot", type=Path, default="recall.png", help="where to save the plot")
    stage.part(run, stage.parsed(parser))
    stage.finish()


if __name__ == "__main__":
    main()
