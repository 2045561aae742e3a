"""Writes the keys of a running Redis as commands, with the time they have left, for `trellis-cli HOST:PORT import -`.

    python3 from_redis.py [URL] | trellis-cli localhost:5000 import -

Needs `pip install redis`. The URL is redis://localhost:6379 unless given; add /N to copy database N into database N.
Changes made while it runs may be missed."""

import sys

import redis

BATCH = 1000
READ_AND_ADD = {
    b"hash": (["HGETALL"], "HSET"),
    b"list": (["LRANGE", 0, -1], "RPUSH"),
    b"set": (["SMEMBERS"], "SADD"),
    b"zset": (["ZRANGE", 0, -1, "WITHSCORES"], "ZADD"),
}


def emit(*args: object) -> None:
    parts = [arg if isinstance(arg, bytes) else str(arg).encode() for arg in args]
    sys.stdout.buffer.write(b"*%d\r\n" % len(parts) + b"".join(b"$%d\r\n%b\r\n" % (len(part), part) for part in parts))


def pairs(flat: list) -> dict:
    return dict(zip(flat[::2], flat[1::2]))


def copy_elements(key: bytes, kind: bytes) -> None:
    (read, *options), add = READ_AND_ADD[kind]
    elements = ask(read, key, *options)
    for start in range(0, len(elements), BATCH):
        batch = elements[start : start + BATCH]
        # ZADD takes each score before its member.
        emit(add, key, *(reversed(batch) if kind == b"zset" else batch))
        if kind == b"hash" and has_field_expiry:
            for field, at in zip(batch[::2], ask("HPEXPIRETIME", key, "FIELDS", len(batch) // 2, *batch[::2])):
                if at != -1:
                    emit("HPEXPIREAT", key, max(at, 0), "FIELDS", 1, field)


def copy_stream(key: bytes) -> None:
    stream = pairs(ask("XINFO", "STREAM", key, "FULL", "COUNT", 0))
    for entry, fields in stream[b"entries"]:
        emit("XADD", key, entry, *fields)
    if not stream[b"entries"]:
        emit("XADD", key, "MAXLEN", 0, "0-1", "", "")
    added, deleted = stream.get(b"entries-added", stream[b"length"]), stream.get(b"max-deleted-entry-id", "0-0")
    emit("XSETID", key, stream[b"last-generated-id"], "ENTRIESADDED", added, "MAXDELETEDID", deleted)
    for group in map(pairs, stream[b"groups"]):
        name = group[b"name"]
        emit("XGROUP", "CREATE", key, name, group[b"last-delivered-id"], "ENTRIESREAD", group.get(b"entries-read") or -1)
        for consumer in map(pairs, group[b"consumers"]):
            emit("XGROUP", "CREATECONSUMER", key, name, consumer[b"name"])
        for entry, owner, at, count in group[b"pending"]:
            emit("XCLAIM", key, name, owner, 0, entry, "TIME", at, "RETRYCOUNT", count, "FORCE", "JUSTID")


def copy(key: bytes) -> None:
    kind, ttl = ask("TYPE", key), ask("PTTL", key)
    if kind == b"none" or ttl in (-2, 0):
        return
    if kind == b"string":
        if (value := ask("GET", key)) is not None:
            emit("SET", key, value, *(["PX", ttl] if ttl > 0 else []))
    elif kind == b"stream" or kind in READ_AND_ADD:
        emit("DEL", key)
        if kind == b"stream":
            copy_stream(key)
        else:
            copy_elements(key, kind)
        if ttl > 0:
            emit("PEXPIRE", key, ttl)
    else:
        print(f"skipped {key!r}: Trellis has no type {kind!r}", file=sys.stderr)


url = sys.argv[1] if len(sys.argv) > 1 else "redis://localhost:6379"
source, raw = redis.Redis.from_url(url), redis.Redis.from_url(url, protocol=2)
raw.response_callbacks.clear()
ask = raw.execute_command
has_field_expiry = ask("COMMAND", "INFO", "HPEXPIRETIME") != [None]
emit("SELECT", source.connection_pool.connection_kwargs.get("db", 0))
for key in source.scan_iter(count=BATCH):
    copy(key)
