"""Writes the fixtures into a directory: `TRELLIS_BIN=path/to/trellis python3 generate.py OUT`. See README.md."""

import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients"))

from resp import Connection

from cluster import cli_bin, cluster, eventually

YEAR_2100_MS = 4_102_444_800_000


def write(node, redis, part):
    redis.ask("SET", part + b":\x00\xff\r\n", bytes(range(256)))
    redis.ask("SET", part + b":empty", "")
    redis.ask("SET", part + b":expiring", "e" * 300, "PXAT", YEAR_2100_MS)
    redis.ask("SET", part + b":deleted", "d" * 300)
    redis.ask("INCRBY", "counter", 21)
    memcached = Connection(node.host, node.memcached)
    memcached.send(b"set %s:flags 4294967295 0 100\r\n%s\r\n" % (part, b"f" * 100))
    assert memcached.file.readline() == b"STORED\r\n"
    for n in range(20):
        redis.ask("SET", b"%s:%d" % (part, n), b"%02d" % n * 300)


def main(out):
    data = out / "data-dir"
    flags = ["--node-id", "fixture", "--threads", "1", "--memcached-port", "0", "--data-dir", str(data)]
    with cluster(1, *flags, "--eviction", "disk", "--max-memory", "1mb") as (node,):
        redis = Connection(node.host, node.port)
        redis.ask("SET", "flushed", "x")
        redis.ask("FLUSHALL")
        write(node, redis, b"snapshot")
        # Long keys with empty values fill the memory, which moves the other values to the cold store.
        ballast = [f"{n:010000}" for n in range(104)]
        for key in ballast:
            redis.ask("SET", key, "")
        eventually(lambda: node.metrics()["trellis_cold_values_written_total"] >= 24, "the values are on disk")
        redis.ask("DEL", *ballast)
        # A snapshot starts at 64 MiB of log.
        filler = "k" * 4_000
        while not (data / "log-0000000002").exists():
            redis.ask("SET", filler, "")
        redis.ask("DEL", filler)
        eventually(lambda: not (data / "log-0000000001").exists(), "the snapshot is complete")
        write(node, redis, b"log")
        redis.ask("DEL", "snapshot:deleted", "log:deleted")
        for verb, name in (["backup", "backup"], ["export", "export.jsonl"]):
            subprocess.run([cli_bin(), node.address, verb, out / name], check=True)
        assert node.stop() == 0
    for journal in data.glob("cold/*.jnl"):
        journal.write_bytes(journal.read_bytes().rstrip(b"\0"))


main(Path(sys.argv[1]))
