"""List commands."""


def element(rng):
    return "long" * rng.choice([20, 200, 900]) if rng.random() < 0.03 else rng.choice(["", "a", rng.randrange(20)])


def generate(rng, key):
    pick, name, other = rng.choice, key("list"), key("list")
    start, stop = (pick([0, -1, rng.randint(-8, 8), rng.randint(-900, 900)]) for _ in range(2))
    ends, count, timeout = rng.choices(["LEFT", "right"], k=2), pick([0, 1, 2, 5, 200]), pick([0, 0.01, 3])
    if rng.random() < 0.25:
        size = 1500 if rng.random() < 0.02 else rng.randint(1, 6)
        return [pick(["LPUSH", "RPUSH"] * 3 + ["LPUSHX", "RPUSHX"]), name, *(element(rng) for _ in range(size))]
    search = rng.sample([["RANK", rng.randint(-3, 3)], ["COUNT", count], ["MAXLEN", stop]], rng.randrange(4))
    return pick([
        [pick(["LPOP", "RPOP"]), name, *pick([[], [count]])],
        [pick(["BLPOP", "BRPOP"]), name, other, timeout],
        [*pick([["LMPOP"], ["BLMPOP", timeout]]), 2, name, other, ends[0], *pick([[], ["COUNT", count]])],
        pick([["LMOVE", name, other, *ends], ["BLMOVE", name, other, *ends, timeout]]),
        pick([["RPOPLPUSH", name, other], ["BRPOPLPUSH", name, other, timeout]]),
        ["LLEN", name],
        ["LINDEX", name, start],
        ["LSET", name, start, element(rng)],
        ["LRANGE", name, start, stop],
        ["LTRIM", name, *pick([[start, stop], [1, -2], [0, 500]])],
        ["LINSERT", name, pick(["BEFORE", "after"]), element(rng), element(rng)],
        ["LREM", name, start, element(rng)],
        ["LPOS", name, element(rng), *(arg for option in search for arg in option)],
    ])


def accepts(args):
    # Redis overflows on these indexes, and may take them for the last element.
    if args[0] == b"LSET" and b"9223372036854775807" in args:
        return False
    return args[0] not in (b"LSET", b"LINDEX") or b"-9223372036854775808" not in args
