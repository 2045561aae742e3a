"""Sorted set commands. Ranges by member are defined only for equal scores, so they use keys of their own."""

ODD_SCORES = ["inf", "-inf", "+Infinity", "-0", "0x1.8p3", ".5", "5.", "1e23", "5e-324", 2**53 + 1, 2**62, 2**63]


def score(rng):
    if rng.random() < 0.6:
        return rng.randint(-5, 5)
    wide = rng.uniform(-1, 1) * 10.0 ** rng.randint(-320, 308)
    return rng.choice([rng.choice(ODD_SCORES), wide, round(10 ** rng.uniform(-6, 26), rng.randrange(12))])


def member(rng, spread=12):
    number = rng.randrange(spread)
    usual = f"m{number}" if number % 4 else f"m{number:x^50}"
    return rng.choice(["", "long" * 20, "m1\0"]) if rng.random() < 0.02 else usual


def pairs(rng, make_score):
    size = rng.choice([125, 140, 900]) if rng.random() < 0.04 else rng.randint(1, 5)
    return [arg for _ in range(size) for arg in (make_score(rng), member(rng, 4 * size + 8))]


def maybe(rng, *args):
    return args if rng.random() < 0.5 else ()


def interval(rng, key, name, by, bounds):
    limit = maybe(rng, "LIMIT", rng.choice([0, 1, 3, 70]), rng.choice([-1, 0, 2, 200]))
    scores = maybe(rng, "WITHSCORES") if by == "SCORE" else ()
    return rng.choice([
        [rng.choice(["ZRANGEBY", "ZREVRANGEBY"]) + by, name, *bounds, *limit, *scores],
        ["ZRANGE", name, *bounds, "BY" + by, *maybe(rng, "REV"), *limit, *scores],
        ["ZRANGESTORE", key("zset") + "copy", name, *bounds, "BY" + by, *maybe(rng, "REV"), *limit],
        ["ZCOUNT" if by == "SCORE" else "ZLEXCOUNT", name, *bounds],
        ["ZREMRANGEBY" + by, name, *bounds],
    ])


def algebra(rng, key):
    keys = [key(rng.choice(["zset", "zset", "set"])) for _ in range(rng.randint(1, 3))]
    name, args = rng.choice(["ZUNION", "ZINTER", "ZDIFF"]), [len(keys), *keys]
    if name != "ZDIFF":
        args += maybe(rng, "WEIGHTS", *(score(rng) for _ in keys))
        args += maybe(rng, "AGGREGATE", rng.choice(["SUM", "min", "MAX"]))
    return rng.choice([
        [name, *args, *maybe(rng, "WITHSCORES")],
        [name + "STORE", key("zset"), *args],
        ["ZINTERCARD", len(keys), *keys, *maybe(rng, "LIMIT", rng.randrange(4))],
        ["SADD", key("set"), member(rng)],
    ])


def generate(rng, key):
    pick, name, chance = rng.choice, key("zset"), rng.random()
    if chance < 0.25:
        options = rng.sample(["NX", "XX", "GT", "lt", "CH", "INCR"], pick([0, 0, 1, 2]))
        return ["ZADD", name, *options, *pairs(rng, score)]
    if chance < 0.3:
        return ["ZADD", name + "lex", *pairs(rng, lambda _: 7)]
    if chance < 0.4:
        bounds = [pick(["-", "+", "[" + member(rng), "(" + member(rng)]) for _ in range(2)]
        return interval(rng, key, name + "lex", "LEX", bounds)
    if chance < 0.52:
        return interval(rng, key, name, "SCORE", [pick(["", "("]) + str(score(rng)) for _ in range(2)])
    if chance < 0.65:
        return algebra(rng, key)
    ranks = [pick([0, -1, rng.randint(-8, 8), rng.randint(-300, 300)]) for _ in range(2)]
    count, end, scores = pick([0, 1, 2, 50]), pick(["MIN", "MAX"]), maybe(rng, "WITHSCORES")
    return pick([
        ["ZINCRBY", name, score(rng), member(rng)],
        [pick(["ZREM", "ZMSCORE"]), name, member(rng), member(rng)],
        pick([["ZCARD", name], ["ZSCORE", name, member(rng)]]),
        [pick(["ZRANK", "ZREVRANK"]), name, member(rng), *maybe(rng, "WITHSCORE")],
        [pick(["ZRANGE", "ZREVRANGE"]), name, *ranks, *scores],
        ["ZRANGE", name + pick(["", "copy"]), 0, -1, "WITHSCORES"],
        pick([["ZREMRANGEBYRANK", name, *ranks], ["ZRANGESTORE", key("zset"), name, *ranks, *maybe(rng, "REV")]]),
        pick([["ZPOP" + end, name, *maybe(rng, count)], ["BZPOP" + end, name, key("zset"), 0.5]]),
        [*pick([["ZMPOP"], ["BZMPOP", 0]]), 2, name, key("zset"), end, *maybe(rng, "COUNT", count)],
        ["ZRANDMEMBER", name, *maybe(rng, pick([*ranks, 100_000]), *scores)],
        ["ZSCAN", name, 0, "COUNT", 100_000, *maybe(rng, "MATCH", "m1*")],
    ])


def accepts(args):
    if args[0] == b"ZSCAN":
        return args[2:5] == [b"0", b"COUNT", b"100000"]
    # With a negative offset, Redis's result depends on the encoding.
    if b" LIMIT -" in b" ".join(args):
        return False
    return args[0] not in (b"ZADD", b"ZRANGESTORE") or not any(arg.endswith(b"lex") for arg in args)


def unsigned_zeros(reply):
    """Redis keeps the sign of zero in only one of its encodings."""
    if isinstance(reply, list):
        return [unsigned_zeros(item) for item in reply]
    return b"0" if reply == b"-0" else reply


def normalize(args, reply):
    if args[0] == b"ZRANDMEMBER" and b"100000" not in args:
        return len(reply) if isinstance(reply, list) else reply is None
    if args[0] == b"ZSCAN" and isinstance(reply, list):
        # Redis prints the scores of a large set with 17 digits here.
        return reply[0], sorted(zip(reply[1][::2], map(float, unsigned_zeros(reply[1][1::2])), strict=True))
    return unsigned_zeros(reply)
