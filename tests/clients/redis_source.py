"""A Redis or Valkey server to migrate from: starts it, fills it, writes to it and compares it with Trellis."""

import contextlib
import random
import signal
import subprocess
import tempfile
import time
from pathlib import Path

from resp import Connection, Refusal, command

from cluster import Process, cli_bin, eventually, free_port

FAR = 4_102_444_800_000
INTEGERS = [0, 12, 13, 127, 128, -1, -4096, 4095, 4096, -(2**15), 2**15, -(2**23), 2**23, -(2**31), 2**31, -(2**63)]


def pipeline(connection, commands):
    replies = []
    for start in range(0, len(commands), 1000):
        part = commands[start : start + 1000]
        connection.send(b"".join(command(*words) for words in part))
        replies += [connection.read() for _ in part]
    return replies


def execute(connection, commands):
    for words, reply in zip(commands, pipeline(connection, commands), strict=True):
        assert not isinstance(reply, Refusal), f"{words!r:.200}: {reply}"


@contextlib.contextmanager
def redis_server(program, *options):
    with tempfile.TemporaryDirectory() as folder:
        port = free_port()
        arguments = [program, "--port", str(port), "--bind", "127.0.0.1", "--dir", folder, "--save", ""]
        arguments += ["--repl-diskless-sync-delay", "0", *options]
        server = Process(arguments, Path(folder) / "log", stdout=subprocess.DEVNULL)
        server.host, server.port, server.folder = "127.0.0.1", port, Path(folder)
        server.url = f"redis://127.0.0.1:{port}"

        def is_listening():
            with contextlib.suppress(OSError):
                server.connection = Connection(server.host, port, 120)
                return True

        try:
            eventually(is_listening, f"{program} starts")
            yield server
        finally:
            server.kill()


def has_command(connection, name):
    return "unknown command" not in str(pipeline(connection, [[name]]))


def fill_every_encoding(connection):
    """Stores each type in each of its encodings, with lengths and numbers at the limits of the compact ones."""
    rng = random.Random(1)
    texts = [b"", b"\0\xff\r\n", b"007", *(b"x" * n for n in (63, 64, 4095, 4096, 16_378, 17_000)), rng.randbytes(300)]
    commands = [["SET", f"string:{n}", value] for n, value in enumerate(INTEGERS + texts)]
    commands += [["SET", b"", "empty"], ["SET", b"\xff\x1b", "binary"], ["PFADD", "hll", *range(50)]]
    for size, elements in {"small": [*INTEGERS, "a"], "texts": texts, "large": [f"e{n}" for n in range(600)]}.items():
        commands += [["RPUSH", f"list:{size}", *elements], ["SADD", f"set:{size}", *elements]]
        commands += [["HSET", f"hash:{size}", element, element] for element in elements]
        scores = ["-inf", "inf", 0, -1.5, 1e100, 3, 0.1]
        commands += [["ZADD", f"zset:{size}", scores[n % 7], element] for n, element in enumerate(elements)]
    commands += [["SADD", f"set:int{bits}", -(2 ** (bits - 1)), 0, 7] for bits in (16, 32, 64)]
    commands += [["XADD", "stream", f"{n // 3}-{n % 3 * 9}", f"f{n % 50 // 49}", n, "g", "v"] for n in range(1, 250)]
    commands += [["XGROUP", "CREATE", "stream", group, "0"] for group in ("busy", "idle")]
    commands += [["XREADGROUP", "GROUP", "busy", name, "COUNT", 3, "STREAMS", "stream", ">"] for name in "ab"]
    commands += [["XACK", "stream", "busy", "0-18"], ["XDEL", "stream", "1-0", "83-0"]]
    commands += [["XGROUP", "CREATE", "stream:empty", "g", "$", "MKSTREAM"]]
    commands += [["PEXPIREAT", key, FAR] for key in ("string:0", "list:small", "stream")]
    if has_command(connection, "HPEXPIREAT"):
        for key, field, other in [("hash:ttl", "a", "v"), ("hash:ttl:large", "a", "v" * 100)]:
            commands += [["HSET", key, field, 1, "b", 2, "c", other], ["HPEXPIREAT", key, FAR, "FIELDS", 1, field]]
            commands += [["HPEXPIREAT", key, FAR + 5, "FIELDS", 1, "b"]]
    execute(connection, [*commands, ["SELECT", 15], ["SET", "string:0", "db15"], ["SADD", "s", "a"], ["SELECT", 0]])


def fill_mixed(connection, count):
    """Stores small keys of every type in three databases. A seventh of them expire."""
    for start in range(0, count, 10_000):
        commands = [["SELECT", start // 10_000 % 3]]
        for n in range(start, min(count, start + 10_000)):
            commands.append(
                [
                    *[["SET", f"k{n}", f"{n:064}"]] * 5,
                    ["HSET", f"k{n}", "name", f"user {n}", "visits", n],
                    ["RPUSH", f"k{n}", n, "a", "b"],
                    ["SADD", f"k{n}", n, "a"],
                    ["ZADD", f"k{n}", n / 4, "a", 1, "b"],
                    ["XADD", f"k{n}", "1-1", "n", n],
                ][n % 10]
            )
            if n % 7 == 0:
                commands.append(["PEXPIREAT", f"k{n}", FAR + n])
        execute(connection, [*commands, ["SELECT", 0]])


def random_writes(rng, count, keys):
    """Writes of every kind. Some fail on the source, which is harmless."""
    commands = []
    for _ in range(count):
        n, a, b = rng.randrange(keys), rng.randrange(20), rng.randrange(20)
        commands += rng.choice(
            [
                [["SELECT", n % 3]],
                [["SET", f"k{n}", a]],
                [["APPEND", f"k{n}", a], ["HINCRBY", f"k{n}", "visits", 1], ["LPUSH", f"k{n}", a]],
                [["DEL", f"k{n}"]],
                [["RENAME", f"k{n}", f"k{rng.randrange(keys)}"]],
                [["MOVE", f"k{n}", a % 3]],
                [["PEXPIREAT", f"k{n}", FAR + a]],
                [["INCR", f"counter{a}"], ["INCRBYFLOAT", f"float{a}", 0.25]],
                [["MULTI"], ["HINCRBY", f"session{a}", "n", 1], ["PEXPIRE", f"session{a}", 300], ["EXEC"]],
                [["PERSIST", f"session{a}"]],
                [["RPUSH", f"queue{a}", n], ["RPOPLPUSH", f"queue{a}", f"queue{b}"], ["LTRIM", f"queue{b}", 0, 30]],
                [["SADD", f"set{a}", b, n], ["SPOP", f"set{b}", 2], ["SUNIONSTORE", "union", f"set{a}", f"set{b}"]],
                [["ZINCRBY", f"zset{a}", 0.5, b], ["ZUNIONSTORE", "zunion", 2, f"zset{a}", f"zset{b}"]],
                [["GEOADD", "places", a, b, f"p{n % 50}"], ["RENAME", "places", f"places{a}"]],
                [["XADD", f"log{a}", "MAXLEN", "~", 50, "*", "n", n], ["XGROUP", "CREATE", f"log{a}", "g", 0]],
                [["XREADGROUP", "GROUP", "g", f"c{b % 2}", "COUNT", 2, "STREAMS", f"log{a}", ">"]],
                [["EVAL", "redis.call('incr', KEYS[1]) return redis.call('set', 'undeclared', ARGV[1])", 1, "lua", n]],
                [["PFADD", "visitors", n], ["SETBIT", "bits", n % 5000, 1], ["PUBLISH", "news", n]],
            ]
        )
    return commands


def named(pairs, *names):
    fields = dict(zip(pairs[::2], pairs[1::2], strict=True))
    return [fields[name] for name in names]


def describe_stream(info):
    *head, groups = named(info, b"length", b"last-generated-id", b"entries", b"groups")
    described = [named(group, b"name", b"last-delivered-id", b"pending", b"consumers") for group in groups]
    # A replica creates a consumer only when it gets an entry, and the delivery time is compared through that entry.
    return head, [
        (*rest, [it for c in consumers if (it := named(c, b"name", b"pending"))[1]]) for *rest, consumers in described
    ]


READS = {
    "none": (["GET"], lambda value: value),
    # HyperLogLogs cache their count in their header.
    "string": (["GET"], lambda value: value[16:] if value.startswith(b"HYLL") else value),
    "list": (["LRANGE", 0, -1], list),
    "set": (["SMEMBERS"], sorted),
    "hash": (["HGETALL"], lambda pairs: dict(zip(pairs[::2], pairs[1::2], strict=True))),
    "zset": (["ZRANGE", 0, -1, "WITHSCORES"], lambda pairs: (pairs[::2], [float(score) for score in pairs[1::2]])),
}


def read_keys(connection, keys, has_field_expiry):
    """The type, content and expiry times of each key."""
    types = pipeline(connection, [["TYPE", key] for key in keys])
    reads = [
        ["XINFO", "STREAM", key, "FULL", "COUNT", 0]
        if kind == "stream"
        else [READS[kind][0][0], key, *READS[kind][0][1:]]
        for key, kind in zip(keys, types, strict=True)
    ]
    values = [
        describe_stream(reply) if kind == "stream" else READS[kind][1](reply)
        for kind, reply in zip(types, pipeline(connection, reads), strict=True)
    ]
    if has_field_expiry:
        hashes = [n for n, kind in enumerate(types) if kind == "hash"]
        commands = [["HPEXPIRETIME", keys[n], "FIELDS", len(values[n]), *sorted(values[n])] for n in hashes]
        for n, times in zip(hashes, pipeline(connection, commands), strict=True):
            values[n] = (values[n], times)
    return list(zip(types, values, strict=True))


def expiry_times(connection, keys, is_exact):
    if is_exact:
        return pipeline(connection, [["PEXPIRETIME", key] for key in keys])
    now = time.time() * 1000
    return [ttl if ttl < 0 else now + ttl for ttl in pipeline(connection, [["PTTL", key] for key in keys])]


def differences(source, node):
    """Compares every key of every database. Returns the number of keys and a description of each difference."""
    target, found, total = Connection(node.host, node.port, 120), [], 0
    has_field_expiry, is_exact = has_command(source, "HPEXPIRETIME"), has_command(source, "PEXPIRETIME")
    for database in [*range(1, 16), 0]:
        source.ask("SELECT", database), target.ask("SELECT", database)
        keys, others = sorted(source.ask("KEYS", "*")), set(target.ask("KEYS", "*"))
        total += len(keys)
        found += [(database, key, "only in Trellis") for key in others.difference(keys)]
        for part in (keys[start : start + 2000] for start in range(0, len(keys), 2000)):
            sides = [
                (read_keys(it, part, has_field_expiry), expiry_times(it, part, is_exact)) for it in (source, target)
            ]
            for key, value, expiry, copied, copied_expiry in zip(part, *sides[0], *sides[1], strict=True):
                if value != copied or abs(expiry - copied_expiry) > (0 if is_exact or expiry < 0 else 2000):
                    found.append((database, key, f"{value!r:.300} {expiry} != {copied!r:.300} {copied_expiry}"))
    target.close()
    return total, found


class Follower(Process):
    """A running `trellis-cli migrate --follow`."""

    def __init__(self, node, server, *options):
        log = server.folder / f"migrate-{time.monotonic_ns()}.log"
        super().__init__([cli_bin(), node.address, "migrate", server.url, "--follow", *options], log)

    def output(self):
        return self.log.read_text()

    def wait_for(self, text, seconds_max=60):
        eventually(lambda: text in self.output() or not self.alive(), text, seconds_max)
        assert text in self.output(), self.output()

    def cut_over(self):
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(timeout=300)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
