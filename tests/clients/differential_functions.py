#!/usr/bin/env python3
"""Compares FUNCTION and FCALL on three nodes with Redis 7.4, which REDIS_SERVER names, in RESP2 and RESP3.

Payloads also go to and from each server in REDIS_SERVERS. Not compared: the text of FUNCTION HELP, the order of
FUNCTION LIST, the bytes of FUNCTION DUMP, and changes of a library's own state (docs/reference/SCRIPTING.md).
"""

import os

import redis
from checked import passed, same
from redis_source import has_command, redis_server
from resp import Connection, Refusal, command

from cluster import cluster

HEADER = "#!lua name=l\n"
F = "redis.register_function('f', function() return 1 end) "
HEADERS = [
    "", "x", "#!lua name=l", "#!lua\n", "#!\n", "#! lua name=l\n", "#!LUA NAME=l\n", "#!js name=l\n", "#!js name=a-b\n",
    "#!lua name=\n", "#!lua name=a name=b\n", "#!lua foo=1\n", '#!lua name="q"\n', '#!lua name="q\n',
    "#!lua name=l\r\n", "#!lua  name='L' \n", "#!lua name=é\n", "#!lua name=l flags=no-writes\n",
]  # fmt: skip
GLOBALS = "_G type pairs string table math cjson error pcall setmetatable bit KEYS"
MEMBERS = "call pcall setresp log LOG_DEBUG LOG_WARNING REDIS_VERSION REDIS_VERSION_NUM sha1hex error_reply REPL_ALL"
REGISTRATIONS = [
    "()", "('a')", "('a', 1)", "({}, cb)", "('a', cb, 1)", "('a-b', cb)", "('', cb)", "(1, cb)", "{}", "{callback=cb}",
    "{function_name='a'}", "{function_name={}}", "{callback=1}", "{description={}}", "{flags=1}", "{flags={'x'}}",
    "{flags={{}}}", "{other=1}", "{1}", "{[true]=1}", "{FUNCTION_NAME='a', Callback=cb, description=5}",
    "{function_name='a', callback=cb, description='\\0\\r\\n', flags={}}",
    "{function_name='a', callback=cb, flags={'no-cluster', 'NO-WRITES', 'allow-cross-slot-keys', 'allow-oom', 'allow-stale'}}",
]  # fmt: skip
TOP_LEVELS = [
    "", "x = 1", "redis.x = 1", "foo bar", "local a = nil + 1", "while true do end", "redis.log(1)", F + F,
    F + "return 5", F + "local s = ('a'):rep(3)", "local function f() return 1 + f() end f()",
    *(f"{F} local x = {name}" for name in GLOBALS.split()),
    *(f"{F} local x = redis.{name}" for name in MEMBERS.split()),
    *(f"local function cb() end redis.register_function{arguments}" for arguments in REGISTRATIONS),
]  # fmt: skip
BODIES = {
    "Echo": "return {keys, args}",
    "set": "return redis.call('set', keys[1], args[1])",
    "undeclared": "return {redis.call('incr', 'x'), redis.call('incr', 'y'), redis.call('get', args[1])}",
    "helper": "return twice(LIMITS.high)",
    "libraries": "return cjson.encode({string.format('%d', math.floor(2.5)), bit.band(6, 3), redis.sha1hex('')})",
    "resp3": "redis.setresp(3) redis.call('hset', 'h', 'a', 1) return {redis.call('hgetall', 'h'), true, {double=1.5}}",
    "status": "return redis.status_reply('FINE')",
    "refusal": "return redis.error_reply('MY error')",
    "raises": "error('x')",
    "fails": "redis.call('set', 'kept', 1) redis.call('incr', 'a', 'b')",
    "caught": "return redis.pcall('hget', 'kept', 'a')",
    "nested": "redis.call('fcall', 'helper', 0)",
    "lists": "redis.call('function', 'list')",
    "captured": "early.call('ping')",
    "registers": "redis.register_function('z', twice)",
    "registers_early": "early.register_function('z', twice)",
    "global_keys": "return KEYS",
    "new_global": "x = 1",
}
LIBRARY = HEADER + "local early, LIMITS = redis, {high = 21}\nlocal function twice(n) return 2 * n end\n"
LIBRARY += "".join(f"redis.register_function('{name}', function(keys, args) {body} end)\n" for name, body in BODIES.items())
LIBRARY += """redis.register_function{function_name='ro', flags={'no-writes'}, description='Reads',
    callback=function(keys, args) local reply = redis.call(unpack(args)) return reply end}"""
OTHER = "#!lua name=Other\n" + F + "-- " + "compressible " * 2000
LINES = """FCALL eCHO 2 a b c; FCALL set 1 k v; FCALL undeclared 0 k; GET kept; FCALL none x; FCALL echo x; FCALL echo -1
FCALL echo 2 a; FCALL echo; FCALL_RO echo 0; FCALL_RO ro 0 get k; FCALL_RO ro 0 del k; FCALL ro 0 del k
FCALL ro 0 publish c m; SELECT 3; FCALL set 1 k other; GET k; SELECT 0; GET k; FLUSHALL; FCALL helper 0; SCRIPT FLUSH
FCALL helper 0; FUNCTION; FUNCTION x; FUNCTION STATS; FUNCTION STATS x; FUNCTION KILL; FUNCTION LIST
FUNCTION LIST WITHCODE; FUNCTION LIST LIBRARYNAME o*R WITHCODE; FUNCTION LIST LIBRARYNAME [L]; FUNCTION LIST LIBRARYNAME z
FUNCTION LIST LIBRARYNAME; FUNCTION LIST withcode withcode; FUNCTION LIST LIBRARYNAME a LIBRARYNAME b; FUNCTION DUMP x
FUNCTION DELETE; FUNCTION DELETE other; FUNCTION FLUSH a; FUNCTION flush a b; FUNCTION LOAD; FUNCTION LOAD a b
FUNCTION LOAD replace; FUNCTION RESTORE a; FUNCTION RESTORE a b; FUNCTION RESTORE a b c
COMMAND GETKEYSANDFLAGS fcall a 1 b c; COMMAND GETKEYSANDFLAGS fcall_ro a 1 b c
MULTI; FCALL f 0; FUNCTION DELETE Other; FCALL f 0; FUNCTION DELETE Other; FUNCTION FLUSH x; FUNCTION STATS; EXEC
WATCH k; SET k 1; MULTI; FUNCTION FLUSH; EXEC; MULTI; FUNCTION FLUSH; DISCARD; FUNCTION STATS
FUNCTION FLUSH ASYNC; FCALL helper 0; FUNCTION FLUSH SYNC; FUNCTION STATS"""


def read(connection):
    """Returns a reply with its types. Libraries and functions are sorted, because Redis lists them in hash order."""
    line = connection.file.readline()
    assert line, "the server closed the connection"
    kind, rest = line[:1], line[1:-2]
    if kind == b"$" and rest != b"-1":
        return connection.exactly(int(rest))
    if kind not in b"*%~" or rest == b"-1":
        return line.decode()
    items = [read(connection) for _ in range(int(rest) * (2 if kind == b"%" else 1))]
    is_listing = all(isinstance(item, list) and item[1:2] in ([b"library_name"], [b"name"]) for item in items)
    return [kind, *(sorted(items, key=repr) if is_listing else items)]


def with_checksum(body):
    """Completes a payload with RDB version 10 and its CRC-64."""
    data, crc = body + b"\x0a\0", 0
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x95AC9329AC4BC9B5 if crc & 1 else 0)
    return data + crc.to_bytes(8, "little")


def payload(*sources):
    return with_checksum(b"".join(b"\xf5\x80" + len(it).to_bytes(4, "big") + it.encode() for it in sources))


def dialogue():
    flush, listing = ["FUNCTION", "FLUSH"], ["FUNCTION", "LIST", "WITHCODE"]
    for source in [header + F for header in HEADERS] + [HEADER + code for code in TOP_LEVELS]:
        yield from (["FUNCTION", "LOAD", source], listing, flush)
    sources = [HEADER + F, HEADER + "(", "#!lua name=L\n" + F, "#!lua name=m\n" + F.replace("'f'", "'F'"), HEADER]
    for options in ([], ["REPLACE"], ["replace", "replace"]):
        yield from (["FUNCTION", "LOAD", *options, source] for source in [HEADER + F, *sources])
    payloads = [payload(), payload(LIBRARY), payload(OTHER), payload(LIBRARY, OTHER), payload(OTHER, OTHER)]
    payloads += [payload(HEADER + F, OTHER), payload(HEADER + "("), payload(OTHER)[:-1]]
    payloads += [with_checksum(body) for body in (b"\xf6", b"\0\x01a", b"\xf5\x3f")]
    for data in payloads:
        for policy in ([], ["append"], ["REPLACE"], ["FLUSH"]):
            yield from (flush, ["FUNCTION", "LOAD", HEADER + F], ["FUNCTION", "RESTORE", data, *policy], listing)
    yield from (flush, ["FLUSHALL"], ["FUNCTION", "LOAD", LIBRARY], ["FUNCTION", "LOAD", OTHER])
    yield from (["FCALL", name, 1, "k", "v"] for name in BODIES)
    yield from (line.split() for line in LINES.replace("\n", ";").split(";"))


def check_replies(server, node, protocol):
    connections = [Connection(it.host, it.port, 60) for it in (node, server)]
    for words in [["HELLO", protocol], *dialogue()]:
        for connection in connections:
            connection.send(command(*words))
        ours, theirs = map(read, connections)
        if words[0] != "HELLO":
            same(ours, theirs, f"RESP{protocol} {words!r:.300}")


def check_payloads(server, nodes):
    ours, theirs = Connection(nodes[0].host, nodes[0].port), server.connection
    for source, target in ((ours, theirs), (theirs, ours)):
        source.ask("FUNCTION", "FLUSH")
        for library in (LIBRARY, OTHER):
            source.ask("FUNCTION", "LOAD", library)
        same(target.ask("FUNCTION", "RESTORE", source.ask("FUNCTION", "DUMP"), "FLUSH"), "OK", "RESTORE")
        codes = sorted(library[-1].decode() for library in target.ask("FUNCTION", "LIST", "WITHCODE"))
        same(codes, sorted([LIBRARY, OTHER]), "the restored sources")
    same([Connection(it.host, it.port).ask("FCALL", "helper", 0) for it in nodes], [42] * 3, "every node has them")


def use_redis_py(client):
    results = [client.function_flush(), client.function_load(OTHER), client.function_load(OTHER, replace=True)]
    results += [client.function_list("Oth*", withcode=True), client.function_stats(), client.fcall("f", 0)]
    dump = client.function_dump()
    results += [client.function_delete("Other"), client.function_restore(dump), client.function_restore(dump, "FLUSH")]
    results += [client.function_load(LIBRARY), client.fcall("set", 1, "k", "v"), client.fcall_ro("ro", 0, "get", "k")]
    return [*results, client.pipeline().fcall("set", 1, "a", 1).fcall("set", 1, "b", 2).mget("a", "b").execute()]


def check_cluster_client(node):
    """Cluster clients send each change to every primary."""
    client = redis.RedisCluster(node.host, node.port)

    def on_all(*words):
        return [client.execute_command("FUNCTION", *words, target_nodes=it) for it in client.get_nodes()]

    same([client.function_flush(), client.function_load(OTHER)], [True, b"Other"], "the client's own routing")
    same(on_all("LOAD", LIBRARY), [b"l"] * 3, "LOAD on every node")
    same([client.fcall("set", 1, key, 1) for key in "abc"], [b"OK"] * 3, "FCALL")
    same(on_all("DELETE", "l"), [b"OK"] * 3, "DELETE on every node")


def check_size_limit(node):
    connection = Connection(node.host, node.port)
    connection.ask("FUNCTION", "FLUSH")
    descriptions = "for n = 1, 99 do redis.register_function{function_name=n, callback=redis.log, description=('x'):rep(99999)} end"
    for code in (F + " " * 2**20, F + " " * (2**20 - 80), descriptions):
        connection.send(command("FUNCTION", "LOAD", "REPLACE", HEADER + code))
        reply = connection.read()
        same(isinstance(reply, Refusal) and "at most 1048576 bytes" in str(reply), True, reply)


def main():
    with cluster(3, "--threads", "2") as nodes:
        with redis_server(os.environ.get("REDIS_SERVER", "redis-server")) as server:
            for protocol in (2, 3):
                check_replies(server, nodes[0], protocol)
                clients = [redis.Redis(it.host, it.port, protocol=protocol) for it in (nodes[0], server)]
                same(*map(use_redis_py, clients), f"redis-py with RESP{protocol}")
            check_payloads(server, nodes)
        for program in filter(None, os.environ.get("REDIS_SERVERS", "").split(":")):
            with redis_server(program) as server:
                if has_command(server.connection, "FUNCTION"):
                    check_payloads(server, nodes)
        check_cluster_client(nodes[1])
        check_size_limit(nodes[2])
    print(passed())


if __name__ == "__main__":
    main()
