"""The commands of Redis 8, with enough older ones to set up and inspect their keys."""

from itertools import pairwise

from .hash import FIELDS, VALUES, pairs

REDIS_VERSION = 8
COMMANDS = {"hgetdel", "hgetex", "hsetex", "msetex", "xackdel", "xdelex"}
# Redis 8 reports more than these.
STREAM_FIELDS = {b"length", b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"recorded-first-entry-id"}


def generate(rng, key):
    def pick(*choices):
        return rng.choice(choices)

    def maybe(*args, chance=0.4):
        return args if rng.random() < chance else ()

    def shuffled(*options):
        return [arg for option in rng.sample(options, len(options)) for arg in option]

    def expiry(flag, *more):
        return pick([], [flag], ["EX", 10**9], ["px", 10**12], ["EXAT", 2**33], ["PXAT", 2**44], *more)

    def an_id():
        return f"5-{rng.randrange(12)}"

    hash_, stream, group, count = key("hash"), key("stream"), pick("g", "g", "g2"), rng.randint(1, 3)
    fields, past = rng.choices(FIELDS, k=count), pick(["EX", 0], ["PXAT", 1])
    named, ids = ["FIELDS", count, *fields], ["IDS", count, *(an_id() for _ in fields)]
    assigned = ["FIELDS", count, *(arg for field in fields for arg in (field, rng.choice(VALUES)))]
    strings = [arg for _ in fields for arg in (key(pick("string", "text", "label")), rng.choice(VALUES))]
    references = maybe(pick("KEEPREF", "DELREF", "ACKED", "acked"), chance=0.8)
    trim = pick(["MAXLEN", *maybe("="), rng.randrange(8)], ["MINID", an_id()])
    # With KEEPREF, approximate trimming depends on each server's internal boundaries.
    approximate = [trim[0], "~", trim[-1], pick("DELREF", "ACKED")]
    weights, commands = zip(
        (8, ["HSETEX", hash_, *shuffled(maybe(pick("FNX", "FXX")), expiry("KEEPTTL", past), assigned)]),
        (4, ["HGETEX", hash_, *shuffled(expiry("PERSIST", past), named)]),
        (2, ["HGETDEL", hash_, *named]),
        (3, pick(["HGETALL", hash_], ["HPEXPIRETIME", hash_, *named])),
        (6, ["MSETEX", count, *strings, *shuffled(maybe(pick("NX", "XX")), expiry("KEEPTTL"))]),
        (5, pick(["MGET", *strings[::2]], ["PEXPIRETIME", strings[0]], ["DEL", *strings[::2]])),
        (10, ["XADD", stream, *maybe(*shuffled(trim, references), chance=0.1), "5-*", "f", "v"]),
        (1, ["XTRIM", stream, *pick(shuffled(trim, references), approximate)]),
        (3, ["XDELEX", stream, *shuffled(references, ids)]),
        (5, ["XACKDEL", stream, group, *shuffled(references, ids)]),
        (2, ["XGROUP", "CREATE", stream, group, pick(0, "$")]),
        (4, ["XREADGROUP", "GROUP", group, pick("a", "b"), "COUNT", 4, "STREAMS", stream, ">"]),
        (1, ["XACK", stream, group, *ids[2:]]),
        (5, pick(["XPENDING", stream, group], ["XRANGE", stream, "-", "+"], ["XINFO", "STREAM", stream])),
        strict=True,
    )
    return rng.choices(commands, weights)[0]


def accepts(args):
    """Redis 8 has changed some errors of the older commands, and short expiry times would depend on timing."""
    times = [time for name, time in pairwise(args) if name.upper() in (b"EX", b"PX", b"EXAT", b"PXAT")]
    return args[0].decode().lower() in COMMANDS and not any(time.isdigit() and 0 < int(time) < 1000 for time in times)


def normalize(args, reply):
    match args[0]:
        case b"HGETALL":
            return pairs(reply)
        case b"HPEXPIRETIME":
            return [time.bit_length() if 0 < time < 2**33 * 1000 else time for time in reply]
        case b"XINFO":
            return [(name, value) for name, value in zip(reply[::2], reply[1::2], strict=True) if name in STREAM_FIELDS]
    return reply
