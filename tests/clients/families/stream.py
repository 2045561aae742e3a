"""Streams and consumer groups. Idle times are either near zero or hours, so that results do not depend on timing."""

HOUR = 3_600_000
TOP = 2**64 - 1
ODD_IDS = ["-", "+", "$", ">", "0-0", "1-", "1-*", "1-2-3", "1--0", "1 ", 2**43, TOP, f"3-{TOP}", f"{TOP}-{TOP}"]
VARYING = {b"radix-tree-keys", b"radix-tree-nodes", b"idle", b"inactive", b"seen-time", b"active-time"}


def generate(rng, key):
    def pick(*choices):
        return rng.choice(choices)

    def maybe(*args, chance=0.3):
        return args if rng.random() < chance else ()

    def an_id():
        return pick(*ODD_IDS) if rng.random() < 0.04 else pick(0, 4, 5, 6, *(f"5-{n}" for n in range(16)))

    def bound(end):
        return pick(end, end, an_id(), f"({an_id()}")

    stream, group, consumer = key("stream"), pick("g", "g", "g", "g2"), pick("a", "ab", "", "worker" * 30)
    keys, ids = [stream, *maybe(key("stream"))], [an_id() for _ in range(rng.randint(1, 4))]
    count, idle, block = maybe("COUNT", rng.randint(0, 3), chance=0.6), pick(0, 0, HOUR), maybe("BLOCK", 5)
    position = [pick(0, "$", an_id()), *maybe("ENTRIESREAD", rng.randint(-1, 20))]
    trim = pick(
        ["MAXLEN", *maybe("="), rng.randrange(20)], ["MINID", *maybe("="), an_id()],
        ["MAXLEN", "~", pick(0, 1000, 1000), *maybe("LIMIT", pick(0, 1000))],
    )
    names = pick(["f"], ["f"], ["f", "g"], ["", ""])
    fields = [part for name in names for part in (name, pick("", 7, "value", b"\0", "long" * 100))]
    new_id = pick("*", "6-*", an_id(), an_id(), an_id()) if rng.random() < 0.06 else "5-*"
    claim_options = [
        *maybe("IDLE", pick(-5, 2 * HOUR)), *maybe("TIME", 2**62, chance=0.1), *maybe("RETRYCOUNT", pick(-1, 0, 9)),
        *maybe("FORCE"), *maybe("JUSTID"), *maybe("LASTID", an_id()),
    ]
    weights, commands = zip(
        (30, ["XADD", stream, *maybe("NOMKSTREAM"), *maybe(*trim, chance=0.05), new_id, *fields]),
        (2, ["XTRIM", stream, *trim]),
        (3, ["XDEL", stream, *ids]),
        (1, ["XLEN", stream]),
        (3, ["XRANGE", stream, bound("-"), bound("+"), *count]),
        (3, ["XREVRANGE", stream, bound("+"), bound("-"), *count]),
        (1, ["XSETID", stream, an_id(), *maybe("ENTRIESADDED", rng.randrange(30)), *maybe("MAXDELETEDID", an_id())]),
        (5, ["XREAD", *count, *block, "STREAMS", *keys, *(pick("$", "+", 0, an_id()) for _ in keys)]),
        (14, ["XREADGROUP", "GROUP", group, consumer, *count, *block, *maybe("NOACK", chance=0.1),
              "STREAMS", *keys, *(pick(">", ">", an_id()) for _ in keys)]),
        (7, ["XGROUP", "CREATE", stream, group, *position, *maybe("MKSTREAM")]),
        (2, ["XGROUP", "SETID", stream, group, *position]),
        (0.5, ["XGROUP", "DESTROY", stream, group]),
        (2, ["XGROUP", pick("CREATECONSUMER", "DELCONSUMER"), stream, group, consumer]),
        (3, ["XACK", stream, group, *ids]),
        (2, ["XPENDING", stream, group]),
        (4, ["XPENDING", stream, group, *maybe("IDLE", idle), bound("-"), bound("+"), pick(2, 50), *maybe(consumer)]),
        (5, ["XCLAIM", stream, group, consumer, idle, *ids, *claim_options]),
        (4, ["XAUTOCLAIM", stream, group, consumer, idle, bound("-"), *count, *maybe("JUSTID")]),
        (6, ["XINFO", "STREAM", stream, *maybe("FULL", *count, chance=0.7)]),
        (6, ["XINFO", "GROUPS", stream]),
        (2, ["XINFO", "CONSUMERS", stream, group]),
        strict=True,
    )
    return rng.choices(commands, weights)[0]


def accepts(args):
    if args[0] in (b"XCLAIM", b"XAUTOCLAIM", b"XPENDING"):
        sensitive = args[4:5] + [args[at + 1] for at, arg in enumerate(args[:-1]) if arg == b"IDLE"]
        return not any(arg.isdigit() and 0 < int(arg) < HOUR for arg in sensitive)
    # Approximate trimming depends on each server's internal boundaries.
    return b"~" not in args or not {b"1", b"2"}.intersection(args)


def without_times(reply):
    if not isinstance(reply, list):
        return "time" if isinstance(reply, int) and 10**12 < reply < 10**13 else reply
    return [
        item >= 0 if isinstance(item, int) and isinstance(name, bytes) and name in VARYING else without_times(item)
        for name, item in zip([None, *reply], reply, strict=False)
    ]


def normalize(args, reply):
    if args[0] == b"XADD" and b"*" in args and reply and 10**12 < int(reply.split(b"-")[0]) < 2**43:
        return "ID from the clock"
    if args[0] == b"XPENDING" and len(args) > 3:
        return [[entry, consumer, idle // HOUR, deliveries] for entry, consumer, idle, deliveries in reply]
    return without_times(reply) if args[0] == b"XINFO" else reply


def follow_up(args, ours, _theirs):
    return [["DEL", args[1]]] if normalize(args, ours) != ours else []
