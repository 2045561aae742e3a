"""Commands that copy keys of any type, and string commands that meet collections."""

KINDS = ["string", "hash", "list", "set", "zset"]


def generate(rng, key):
    # Other families do not expect their keys to be replaced.
    a, b, c = (key("any-" + rng.choice(KINDS)) for _ in range(3))
    if not all("any-" in name for name in (a, b, c)):
        return ["EXISTS", a, b, c]
    element = rng.choice(["a", "b", "c" * 3000])
    return rng.choice([
        ["SET", a, element[:9]], ["HSET", a, element, "v"], ["RPUSH", a, element], ["SADD", a, element],
        ["ZADD", a, 1, element], ["HEXPIREAT", a, 2**33, "FIELDS", 1, element], ["DEL", a],
        ["HEXPIRETIME", a, "FIELDS", 1, element], ["LRANGE", a, 0, -1], ["SISMEMBER", a, element], ["ZRANGE", a, 0, -1],
        ["RENAME", a, b], ["RENAMENX", a, b], ["COPY", a, b], ["COPY", a, b, "REPLACE"], ["MGET", a, b, c],
        ["BITOP", "OR", a, b, c], ["LCS", a, b], ["MSETNX", a, 1], ["SET", a, "x", "GET"], ["GETDEL", a],
        ["SET", a, "x", "KEEPTTL"], ["SETNX", a, "x"], ["STRLEN", a], ["APPEND", a, "x"], ["SETRANGE", a, 0, ""],
        ["GETEX", a, "PERSIST"], ["BITCOUNT", a], ["GET", a],
    ])


def accepts(_args):
    """The parsers of these commands are compared elsewhere."""
    return False
