"""HyperLogLog, including the stored bytes and damaged values."""

HEADER = b"HYLL\1" + bytes(10) + b"\x80"
DAMAGED = [b"HYLL", HEADER, HEADER + b"\0", HEADER + b"\x7f\xff\x80", b"HYLL\0" + bytes(20), b"HYLL\2" + bytes(20)]


def generate(rng, key):
    sketch, others = key("hll"), [key("hll") for _ in range(rng.randrange(3))]
    choice = rng.random()
    if choice < 0.45:
        count = rng.choice([0, 1, 1, 1, 3, 10, 30, 300])
        return ["PFADD", sketch, *(rng.randbytes(rng.randrange(12)).hex()[rng.randrange(2) :] for _ in range(count))]
    if choice < 0.7:
        return ["PFCOUNT", sketch, *others]
    if choice < 0.75:
        return ["PFMERGE", sketch, *others]
    if choice < 0.94:
        # The header differs, because only Redis stores the result of PFCOUNT in it.
        return ["GETRANGE", sketch, 16, 20_000]
    damaged = key("damaged")
    return rng.choice([["SET", damaged, rng.choice(DAMAGED)], ["PFCOUNT", damaged], ["PFMERGE", sketch, damaged]])


def accepts(args):
    return args[0].startswith(b"PF")
