"""SORT and SORT_RO, with the writes that fill their sources and pattern keys."""


def generate(rng, key):
    pick, tag = rng.choice, key("list").partition("}")[0] + "}"
    number, numbers = rng.randrange(12), [rng.randrange(12) for _ in range(1200 if rng.random() < 0.02 else 3)]
    if rng.random() < 0.45:
        return pick([
            ["RPUSH", tag + "numbers", *numbers],
            ["RPUSH", key("list"), pick([number, "1e1", " 2", "", "-inf", "word"])],
            ["SADD", tag + "unordered", *numbers],
            ["ZADD", tag + "ranked", rng.random(), number],
            ["SET", f"{tag}weight{number}", rng.randint(-3, 3)],
            ["HSET", f"{tag}row{number}:", "field", rng.random()],
            ["LRANGE", tag + "result", 0, -1],
        ])
    source = pick([key("list"), tag + "numbers", tag + "unordered", tag + "ranked"])
    patterns = ["#", "none", *(tag + end for end in ["weight*", "row*:->field", "row*:", "row*:->", "weight*->f"])]
    options = [
        pick([["ALPHA"], ["BY", pick(patterns)]]), [pick(["ASC", "desc"])], ["STORE", tag + "result"],
        ["LIMIT", rng.randint(-1, 5), rng.randint(-1, 9)], ["GET", pick(patterns)], ["GET", pick(patterns)],
    ]
    chosen = rng.sample(options, rng.randrange(6))
    args = [pick(["SORT", "SORT", "SORT_RO"]), source, *(arg for option in chosen for arg in option)]
    if ["BY", "#"] in chosen or ["BY", "none"] in chosen:
        # An unsorted set has a defined order only when it is stored.
        return args if source.endswith(("numbers", "ranked")) else [*args, "STORE", tag + "result"]
    return args


def accepts(args):
    return args[0].startswith(b"SORT") and (b"BY" not in args or args[1].endswith((b"numbers", b"ranked")))


def prepare(args):
    """Redis 7.4's SORT fails if an earlier command left ERANGE in errno. Parsing a score clears it."""
    return [[b"ZADD", args[1], b"XX", b"0", b"absent"]] if args[0].startswith(b"SORT") and len(args) > 1 else []
