"""Geo commands. Each key has its positions around a few centers, among them the poles and the antimeridian."""

from .sorted_set import unsigned_zeros

LATITUDE_MAX = 85.05112878
CENTERS = [(13.4, 52.5), (0, 0), (179.999, -17), (-180, 66), (45, 84.9), (-120, -LATITUDE_MAX), (90, -79.9)]
UNITS = {"m": 1, "km": 1000, "KM": 1000, "ft": 0.3048, "mi": 1609.34}


def generate(rng, key):
    def pick(*choices):
        return rng.choice(choices)

    def maybe(*args, chance=0.3):
        return args if rng.random() < chance else ()

    def position():
        if rng.random() < 0.02:
            return pick(180, -180, 0, 180.1, rng.uniform(-180, 180)), pick(LATITUDE_MAX, -86, rng.uniform(-85, 85))
        (longitude, latitude), degrees = rng.choice(CENTERS), 10 ** rng.uniform(-3, 2)
        latitude += rng.uniform(-degrees, degrees)
        # Reflection keeps the latitude valid without giving members equal distances.
        if abs(latitude) > LATITUDE_MAX:
            latitude = (2 * LATITUDE_MAX - abs(latitude)) * (1 if latitude > 0 else -1)
        return (longitude + rng.uniform(-degrees, degrees) + 180) % 360 - 180, latitude

    def member():
        return f"m{rng.randrange(pick(10, 10, 300))}" if rng.random() < 0.98 else pick("", "long" * 20)

    def length():
        return 10 ** rng.uniform(1, 7.7) / UNITS[unit] if rng.random() < 0.95 else pick(0, -1, "inf", 1e300, 1e-300)

    def options(*more):
        chosen = [maybe(pick("ASC", "desc")), maybe("COUNT", pick(1, 3, 50), *maybe("ANY", chance=0.5)), *more]
        return [arg for option in rng.sample(chosen, len(chosen)) for arg in option]

    source, target, unit = key("geo"), key(pick("nearby", "nearby", "nearby", "zset")), rng.choice(list(UNITS))
    # Stored distances are not positions, so they stay out of the keys that are searched.
    destination = pick(["STORE", key("geo") if rng.random() < 0.02 else target], ["STOREDIST", target])
    details = [maybe("WITHDIST"), maybe("WITHHASH"), maybe("WITHCOORD")]
    output = pick(details, details, [destination], [destination, maybe("WITHDIST", chance=0.1), maybe("STORE", target)])
    center = pick(["FROMMEMBER", member()], ["FROMLONLAT", *position()])
    shape = pick(["BYRADIUS", length(), unit], ["BYBOX", length(), length(), unit])
    places = [arg for _ in range(pick(1, 2, 5, 40)) for arg in (*position(), member())]
    members = [member() for _ in range(rng.randrange(4))]
    weights, commands = zip(
        (8, ["GEOADD", source, *maybe(pick("NX", "XX")), *maybe("CH"), *places]),
        (2, ["GEODIST", source, member(), member(), *maybe(unit)]),
        (2, [pick("GEOHASH", "GEOPOS"), source, *members]),
        (8, ["GEOSEARCH", source, *options(center, shape, *details)]),
        (2, ["GEOSEARCHSTORE", target, source, *options(center, shape, maybe("STOREDIST"))]),
        (4, [pick("GEORADIUS", "GEORADIUS_RO"), source, *position(), length(), unit, *options(*output)]),
        (4, [pick("GEORADIUSBYMEMBER", "GEORADIUSBYMEMBER_RO"), source, member(), length(), unit, *options(*output)]),
        (3, ["ZRANGE", pick(source, target, target), 0, -1, "WITHSCORES"]),
        strict=True,
    )
    return rng.choices(commands, weights)[0]


def normalize(args, reply):
    return unsigned_zeros(reply) if args[0] == b"ZRANGE" else reply
