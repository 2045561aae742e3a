"""Hash commands. Expiry times are in the past or far in the future, so that timing cannot change a reply."""

import itertools

FIELDS = ["a", "b", "c", "ab", "", "1", "2", b"\0\xff"]
VALUES = ["", "text", 0, 1, -7, "1.5", "1e3", "01", 2**63 - 1, -(2**63)]
# Relative times alternate around a midpoint and never repeat, because GT and LT would depend on timing.
DURATIONS = (10**9 + (-1) ** n * n * 1000 for n in itertools.count())


def generate(rng, key):
    def field():
        return rng.choice(FIELDS) if rng.random() < 0.9 else f"f{rng.randrange(300)}"

    def value():
        return rng.choice(VALUES) if rng.random() < 0.99 else "v" * rng.choice([64, 65, 3000])

    def maybe(*args):
        return args if rng.random() < 0.5 else ()

    is_bulk = rng.random() < 0.02
    fields = [f"f{n}" for n in rng.sample(range(300), 150)] if is_bulk else [field() for _ in range(rng.randint(1, 4))]
    named = ["FIELDS", len(fields), *fields]
    when = [*maybe(rng.choice(["NX", "XX", "GT", "lt"])), *named]
    names, arguments = rng.choice([
        *[("HSET HMSET", lambda: [arg for name in fields for arg in (name, value())])] * 3,
        ("HSETNX", lambda: [field(), value()]),
        ("HINCRBY", lambda: [field(), value()]),
        ("HINCRBYFLOAT", lambda: [field(), rng.choice(["0.5", "-2", "1e2", "inf", "x"])]),
        ("HDEL HMGET", lambda: fields),
        ("HGET HEXISTS HSTRLEN", lambda: [field()]),
        ("HLEN HGETALL HKEYS HVALS", list),
        ("HRANDFIELD", lambda: maybe(rng.choice([0, 1, 3, -5, 1000]), *maybe("WITHVALUES"))),
        ("HSCAN", lambda: [0, *maybe("MATCH", rng.choice(["*", "a*", "f?"])), *maybe("NOVALUES"), "COUNT", 1000]),
        ("HEXPIRE", lambda: [rng.choice([0, next(DURATIONS)]), *when]),
        ("HPEXPIRE", lambda: [next(DURATIONS) * 1000, *when]),
        ("HEXPIREAT", lambda: [rng.choice([1, 2**33, 2**34, 2**46 // 1000, 2**46 // 1000 + 1]), *when]),
        ("HPEXPIREAT", lambda: [rng.choice([1, 2**43, 2**44, 2**46 - 1, 2**46]), *when]),
        *[("HPERSIST HTTL HPTTL HEXPIRETIME HPEXPIRETIME", lambda: named)] * 2,
    ])
    return [rng.choice(names.split()), key("hash"), *arguments()]


def accepts(args):
    if args[0] in (b"HEXPIRE", b"HPEXPIRE"):
        return not (args[2].isdigit() and 0 < int(args[2]) < 1000)
    # Sums of 2^64 or more have less precision than in Redis.
    return args[0] not in (b"HSET", b"HMSET", b"HSETNX", b"HINCRBYFLOAT") or all(len(arg) < 19 for arg in args[2:])


def pairs(flat):
    return sorted(zip(flat[::2], flat[1::2], strict=True))


def normalize(args, reply):
    match args[0]:
        case b"HGETALL":
            return pairs(reply)
        case b"HKEYS" | b"HVALS":
            return sorted(reply)
        case b"HSCAN":
            is_complete = args[2] == b"0" and args[-1] == b"1000"
            return [reply[0], sorted(reply[1])] if is_complete else len(reply)
        case b"HRANDFIELD" if len(args) > 2:
            return sorted(reply) if args[2] == b"1000" else [type(element) for element in reply]
        case b"HRANDFIELD":
            return type(reply)
        case b"HTTL" | b"HPTTL":
            return [time if time < 0 else time.bit_length() for time in reply]
        case b"HEXPIRETIME" | b"HPEXPIRETIME":
            exact_from = 2**33 * (1000 if args[0] == b"HPEXPIRETIME" else 1)
            return [time.bit_length() if 0 < time < exact_from else time for time in reply]
    return reply
