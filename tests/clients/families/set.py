"""Set commands."""

MEMBERS = ["a", "b", "ab", "", "01", b"\0\xff", "m" * 65, 2**63 - 1, -(2**63), *range(-3, 8)]


def generate(rng, key):
    def maybe(*args):
        return args if rng.random() < 0.5 else ()

    members = rng.sample(range(700), 300) if rng.random() < 0.02 else rng.choices(MEMBERS, k=rng.randint(1, 5))
    first, others = key("set"), [key("set") for _ in range(rng.randrange(3))]
    names, *arguments = rng.choice([
        *[("SADD", first, *members)] * 3,
        ("SREM SMISMEMBER", first, *members),
        ("SISMEMBER", first, members[0]),
        ("SCARD SMEMBERS", first),
        ("SMOVE", first, key("set"), members[0]),
        ("SPOP SRANDMEMBER SRANDMEMBER", first, *maybe(rng.choice([0, 1, 3, -5, 1000]))),
        ("SSCAN", first, 0, *maybe("MATCH", rng.choice(["*", "a*", "?"])), "COUNT", 1000),
        ("SINTER SUNION SDIFF", first, *others),
        ("SINTERSTORE SUNIONSTORE SDIFFSTORE", key("set"), first, *others),
        ("SINTERCARD", 1 + len(others), first, *others, *maybe("LIMIT", rng.randrange(3))),
    ])
    return [rng.choice(names.split()), *arguments]


def normalize(args, reply):
    match args[0]:
        case b"SMEMBERS" | b"SINTER" | b"SUNION" | b"SDIFF":
            return sorted(reply)
        case b"SSCAN":
            is_complete = args[2] == b"0" and args[-1] == b"1000"
            return [reply[0], sorted(reply[1])] if is_complete else len(reply)
        case b"SPOP" | b"SRANDMEMBER" if len(args) > 2:
            return sorted(reply) if args[2] == b"1000" else len(reply if int(args[2]) < 0 else set(reply))
        case b"SPOP" | b"SRANDMEMBER":
            return type(reply)
    return reply


def follow_up(args, ours, theirs):
    """Makes both servers lose the members that Trellis popped."""
    ours, theirs = ({*reply} if isinstance(reply, list) else {reply} for reply in (ours, theirs))
    return [["SADD", args[1], *(theirs - ours)], ["SREM", args[1], *ours]] if ours != theirs else []
