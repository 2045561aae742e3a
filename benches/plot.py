#!/usr/bin/env python3
"""Plots the comparisons with Valkey in the first table of docs/internals/BENCHMARKS.md as throughput.svg."""

from html import escape
from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs" / "internals"
WIDTH, LEFT, TOP, ROW_HEIGHT = 880, 350, 56, 19
RATIO_MAX = 3.0
FASTER, SLOWER = "#0072b2", "#d55e00"


def read_rows() -> list[dict[str, str]]:
    """Returns the rows, keyed by column name."""
    blocks = (DOCS / "BENCHMARKS.md").read_text().split("\n\n")
    table = next(block for block in blocks if block.startswith("| Case"))
    header, _, *body = (line.strip("| ").split(" | ") for line in table.splitlines())
    rows = [dict(zip(header, cells, strict=True)) for cells in body]
    return [row for row in rows if row["Baseline"] not in ("memcached", "1 thread")]


def x_of(ratio: float) -> int:
    return LEFT + round(min(ratio, RATIO_MAX) / RATIO_MAX * (WIDTH - LEFT - 30))


def text(x: int, y: int, label: str, anchor: str = "middle") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(label)}</text>'


def line(start: tuple[int, int], end: tuple[int, int], colour: str, width: int = 1) -> str:
    return f'<path d="M{start[0]} {start[1]}L{end[0]} {end[1]}" stroke="{colour}" stroke-width="{width}"/>'


def main() -> None:
    rows = read_rows()
    height = TOP + ROW_HEIGHT * len(rows)
    parts = [f'<rect width="{WIDTH}" height="{height}" fill="white"/>']
    parts.append(text(WIDTH // 2, 18, "Throughput relative to Valkey: median and range"))
    for tick in (0, 0.5, 1, 1.5, 2, 2.5, 3):
        colour = "black" if tick == 1 else "#dddddd"
        parts += [text(x_of(tick), TOP - 18, f"{tick:g}"), line((x_of(tick), TOP - 12), (x_of(tick), height), colour)]
    for n, row in enumerate(rows):
        y, ratio = TOP + n * ROW_HEIGHT, float(row["Ratio"])
        low, high = (x_of(float(bound)) for bound in row["Range"].split("-"))
        parts.append(text(LEFT - 8, y + 4, row["Case"], "end"))
        parts.append(line((x_of(1), y), (x_of(ratio), y), FASTER if ratio >= 1 else SLOWER, 12))
        parts.append(line((low, y), (high, y), "black"))
    size = f'width="{WIDTH}" height="{height}"'
    start = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">'
    (DOCS / "throughput.svg").write_text("\n".join([start, *parts, "</svg>\n"]))


if __name__ == "__main__":
    main()
