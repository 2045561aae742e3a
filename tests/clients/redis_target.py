"""A Redis or Valkey server to go back to: starts it on an RDB file, and compares it with the original server."""

import contextlib

from redis_source import has_command, pipeline, redis_server

from cluster import eventually

DEBUG = ("--enable-debug-command", "local")
# How a stream is divided into nodes.
LAYOUT = (b"radix-tree-keys", b"radix-tree-nodes")


def target_of(connection):
    """The value of `--target` for a server, or None if the server is older than any that an export supports."""
    info = dict(line.split(":", 1) for line in connection.ask("INFO", "server").decode().splitlines() if ":" in line)
    version = [int(part) for part in info.get("valkey_version", info["redis_version"]).split(".")]
    if "valkey_version" in info:
        return "valkey" if version >= [9] else None
    return "redis-8" if version >= [8] else "redis" if version >= [7, 4] else None


@contextlib.contextmanager
def loaded(program, file, *options):
    """Yields a connection to a new server that has loaded the file."""
    with redis_server(program, "--dir", str(file.parent), "--dbfilename", file.name, *DEBUG, *options) as server:
        eventually(lambda: pipeline(server.connection, [["PING"]]) == ["PONG"], f"{program} loads the file", 120)
        yield server.connection


def details(connection, keys):
    """What DEBUG DIGEST omits: exact expiry times of keys and fields, and the metadata and groups of streams."""
    found = [[time] for time in pipeline(connection, [["PEXPIRETIME", key] for key in keys])]
    types = pipeline(connection, [["TYPE", key] for key in keys])
    streams, hashes = ([n for n, it in enumerate(types) if it == kind] for kind in ("stream", "hash"))
    infos = pipeline(connection, [["XINFO", "STREAM", keys[n], "FULL", "COUNT", 0] for n in streams])
    for n, info in zip(streams, infos, strict=True):
        found[n] += [pair for pair in zip(info[::2], info[1::2], strict=True) if pair[0] not in LAYOUT]
    if has_command(connection, "HPEXPIRETIME"):
        fields = zip(hashes, pipeline(connection, [["HKEYS", keys[n]] for n in hashes]), strict=True)
        commands = [["HPEXPIRETIME", keys[n], "FIELDS", len(names), *sorted(names)] for n, names in fields]
        for n, times in zip(hashes, pipeline(connection, commands), strict=True):
            found[n].append(times)
    return found


def server_differences(source, target):
    """Compares two servers of the same release. Returns the number of keys and a description of each difference."""
    found, total = [], 0
    if source.ask("DEBUG", "DIGEST") != target.ask("DEBUG", "DIGEST"):
        found.append("DEBUG DIGEST differs")
    for database in [*range(1, 16), 0]:
        source.ask("SELECT", database), target.ask("SELECT", database)
        keys = source.ask("KEYS", "*")
        total += len(keys)
        for part in (keys[start : start + 2000] for start in range(0, len(keys), 2000)):
            sides = [(it.ask("DEBUG", "DIGEST-VALUE", *part), details(it, part)) for it in (source, target)]
            for key, digest, detail, other_digest, other in zip(part, *sides[0], *sides[1], strict=True):
                if (digest, detail) != (other_digest, other):
                    found.append((database, key, f"{digest} {detail!r:.600} != {other_digest} {other!r:.600}"))
    return total, found
