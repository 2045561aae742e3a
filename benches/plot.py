#!/usr/bin/env python3
"""Plots the rows of docs/data/compare.md for one thread and 50 connections as docs/throughput.svg."""

from pathlib import Path

DOCS = Path(__file__).resolve().parents[1] / "docs"
COLOURS = {"redis": "#d55e00", "memcached": "#999999", "trellis": "#0072b2"}


def read_rows() -> list[dict[str, str]]:
    """Returns the GET and SET rows of the first table, keyed by column name."""
    blocks = (DOCS / "data" / "compare.md").read_text().split("\n\n")
    table = next(block for block in blocks if block.startswith("| threads"))
    header, _, *body = (line.strip("| ").split(" | ") for line in table.splitlines())
    rows = [dict(zip(header, cells, strict=True)) for cells in body]
    rows = [row for row in rows if (row["threads"], row["connections"]) == ("1", "50") and row["load"] != "90/10"]
    return sorted(rows, key=lambda row: row["load"])


def text(x: int, y: int, label: str | int, size: int = 13) -> str:
    return f'<text x="{x}" y="{y}" font-size="{size}" text-anchor="middle">{label}</text>'


def rect(x: int, y: int, width: int, height: int, colour: str) -> str:
    return f'<rect x="{x}" y="{y}" width="{width}" height="{height}" fill="{colour}"/>'


def main() -> None:
    rows = read_rows()
    servers = [name for name in COLOURS if f"{name} /s" in rows[0]]
    rates = [[int(row[f"{name} /s"].replace(",", "")) for name in servers] for row in rows]
    scale = 230 / max(map(max, rates))
    parts = [rect(0, 0, 880, 360, "white")]
    parts.append(text(440, 22, "Thousand requests per second (one thread, 50 connections)", 15))
    for i, name in enumerate(servers):
        parts += [rect(290 + 105 * i, 54, 90, 5, COLOURS[name]), text(335 + 105 * i, 49, name)]
    for group, row in enumerate(rows):
        left = 30 + group * 840 // len(rows)
        parts += [text(left + 42, 333, row["load"]), text(left + 42, 349, f"pipeline {row['pipeline']}")]
        for i, rate in enumerate(rates[group]):
            x, height = left + 28 * i, round(rate * scale)
            parts.append(rect(x, 315 - height, 26, height, COLOURS[servers[i]]))
            parts.append(text(x + 13, 311 - height, round(rate / 1000), 11))
    start = '<svg xmlns="http://www.w3.org/2000/svg" width="880" height="360" font-family="sans-serif">'
    (DOCS / "throughput.svg").write_text("\n".join([start, *parts, "</svg>\n"]))


if __name__ == "__main__":
    main()
