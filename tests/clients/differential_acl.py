"""Gives random ACL rules to Trellis (TRELLIS_BIN) and Redis 7.4 (REDIS_SERVER), and compares the replies.

Compares the categories of every command, the replies to ACL SETUSER, GETUSER and LIST, and whether each server allows
a command: with ACL DRYRUN for every command that both have, and by running some as the user, directly and in scripts.
"""

import argparse
import hashlib
import os
import random
import re

from checked import passed, same
from redis_source import pipeline, redis_server
from resp import Connection, Refusal

from cluster import cluster

KEYS = ["a", "ab", "b", "r", "w"]
PATTERNS = ["a*", "a", "?", "[ab]*", "r", "w", "b"]
# Commands whose keys or key flags depend on other arguments. K is a key. The others get keys as all their arguments.
SHAPES = """set K v;set K v get;bitfield K get u8 0;bitfield K set u8 0 1;sort K;sort K store K;sort K limit 0 1 store K
    eval s 2 K K;eval_ro s 1 K;evalsha s 1 K;evalsha_ro s 1 K;eval s 0;fcall f 1 K;fcall_ro f 1 K;lmpop 2 K K left
    blmpop 1 2 K K left;zmpop 2 K K min;bzmpop 1 1 K min;sintercard 2 K K;zintercard 2 K K;zunion 2 K K;zinter 1 K
    zdiff 2 K K;zunionstore K 2 K K;zinterstore K 1 K;zdiffstore K 2 K K;xread streams K K 0 0
    xreadgroup group g c streams K >;geosearchstore K K frommember m byradius 1 m
    georadius K 1 1 1 m;georadius K 1 1 1 m store K
    georadiusbymember K m 1 m storedist K;select 0;select 1;psubscribe a*;psubscribe ab* a*"""
EXECUTED = """get K;set K 1;del K K;exists K;mget K K;copy K z;publish K m;sort nothing by K*;sort nothing get K*
    sort_ro K get #;select 0;echo K;config get maxclients;acl whoami;keys none;ttl K"""


def shapes(text):
    return [shape.split() for shape in re.split(r"[;\n]", text)]


def fill(rng, shape):
    return [word.replace("K", rng.choice(KEYS)) for word in shape]


def table(connection):
    commands = connection.ask("COMMAND")
    return {info[0].decode(): info for command in commands for info in (command, *command[9])}


def permission(rng, names, categories):
    sign, pattern = rng.choice("++-"), rng.choice(PATTERNS)
    return rng.choice([
        sign + rng.choice(names), sign + rng.choice(names).upper(), f"{sign}@{rng.choice(categories)}",
        f"{sign}@{rng.choice(categories)}", sign + rng.choice(["get", "set", "eval", "config", "config|get", "sort"]),
        "+@all", f"~{pattern}", f"%R~{pattern}", f"%W~{pattern}", f"%rw~{pattern}", f"&{pattern}",
        rng.choice(["allkeys", "resetkeys", "resetkeys", "allchannels", "resetchannels", "nocommands", "+select|0"]),
    ])


def rule(rng, names, categories):
    password = rng.choice("xy")
    digest = hashlib.sha256(password.encode()).hexdigest()
    kind = rng.random()
    if kind < 0.8:
        return [permission(rng, names, categories)]
    if kind < 0.85:
        selector = "(" + " ".join(permission(rng, names, categories) for _ in range(rng.randrange(4))) + ")"
        return rng.choice([[selector], selector.split()])
    if kind < 0.97:
        return [rng.choice(["on", "off", "nopass", "resetpass", "reset", "clearselectors", "sanitize-payload",
                            ">" + password, "<" + password, "#" + digest, "!" + digest])]
    return [rng.choice(["+nope", "-@nope", "+config|nope", "-get|a", "+get|", "+config|get|a", "%X~a", "#12", "(on)",
                        "nope", "~a b", "", "-psync", "-module|load"])]


def comparable(reply):
    """Trellis leaves passwords out of errors."""
    if isinstance(reply, Refusal):
        return re.sub(r"'([<#!])[^']*'", r"'\1'", str(reply))
    return reply


def denial(reply):
    """The replies of allowed commands are compared elsewhere."""
    return str(reply) if isinstance(reply, Refusal) and re.search("NOPERM|ACL", str(reply)) else None


def compare(connections, commands, what, view=comparable):
    ours, theirs = (pipeline(connection, commands) for connection in connections)
    for command, got, expected in zip(commands, ours, theirs, strict=True):
        same(view(got), view(expected), f"{command} with {what}")


def run(rng, rounds, admins, addresses):
    ours, theirs = (table(admin) for admin in admins)
    names = sorted(ours.keys() & theirs.keys())
    categories = [category.decode() for category in admins[1].ask("ACL", "CAT")]
    newer = (b"array", b"json", b"bloom", b"search")
    same([name.decode() for name in admins[0].ask("ACL", "CAT") if name not in newer], categories, "ACL CAT")
    compare(admins, [["ACL", "LIST"], ["ACL", "GETUSER", "default"], ["ACL", "GETUSER", "u"]], "no user")
    for name in names:
        same(set(ours[name][6]), set(theirs[name][6]), f"the categories of {name}")
    calls = [shape for shape in shapes(SHAPES) if shape[0] in names]
    for name in names:
        # Redis checks no key of a PFMERGE without sources.
        words, arity = name.split("|"), -3 if name == "pfmerge" else min(ours[name][1], theirs[name][1])
        if "movablekeys" not in theirs[name][2] and not theirs[name][9]:
            calls += [words + ["K"] * (count - len(words)) for count in {abs(arity), max(arity, 2 - arity)}]

    compare(admins, [["ACL", "SETUSER", "u", "on", "nopass"]], "a new user")
    users = [Connection(*address) for address in addresses]
    compare(users, [["AUTH", "u", "x"]], "a new user")
    for _ in range(rounds):
        rules = [word for _ in range(rng.randrange(1, 7)) for word in rule(rng, names, categories)]
        compare(admins, [["ACL", "SETUSER", "u", *rules], ["ACL", "GETUSER", "u"], ["ACL", "LIST"]], rules)
        current = admins[1].ask("ACL", "LIST")[1]
        compare(admins, [["ACL", "DRYRUN", "u", *fill(rng, call)] for call in calls], current)
        commands = [fill(rng, shape) for shape in shapes(EXECUTED)]
        scripts = [["EVAL", "return redis.pcall(unpack(ARGV))", 0, *command] for command in commands]
        compare(users, commands + scripts, current, denial)
        compare(users, [["AUTH", "u", rng.choice("xy")]], current)
    compare(admins, [["ACL", "DELUSER", "u", "nobody"], ["ACL", "DELUSER", "default"], ["ACL", "USERS"]], "the end")


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rounds", type=int, default=300)
    parser.add_argument("--nodes", type=int, default=3)
    options = parser.parse_args()
    with redis_server(os.environ.get("REDIS_SERVER", "redis-server")) as redis, cluster(options.nodes) as nodes:
        admins = [Connection(nodes[0].host, nodes[0].port, 60), redis.connection]
        run(random.Random(options.seed), options.rounds, admins, [(s.host, s.port, 60) for s in (nodes[-1], redis)])
    print(f"differential_acl: {passed()}")


if __name__ == "__main__":
    main()
