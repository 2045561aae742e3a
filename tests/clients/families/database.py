"""Commands that select, list, flush and move keys between databases."""


def generate(rng, key):
    database = rng.choice([0, 0, 1, 1, 15, 15, 16])
    name, other = key("string"), key("string")
    if rng.random() < 0.01:
        return ["FLUSHDB", *rng.choice([[], ["ASYNC"]])]
    return rng.choice([
        ["SELECT", database], ["MOVE", name, database], ["COPY", name, other, "DB", database],
        ["COPY", name, other, "REPLACE", "DB", database], ["RENAMENX", name, other], ["SET", name, rng.randrange(100)],
        ["MGET", name, other], ["DBSIZE"], ["KEYS", name.partition("}")[0] + "}*"],
    ])


def normalize(args, reply):
    return sorted(reply) if args[0] == b"KEYS" and isinstance(reply, list) else reply
