"""Checks RDB import, RESTORE of Redis's payloads and `trellis-cli migrate` against real servers.

REDIS_SERVERS lists the server programs, separated by colons. The default is redis-server.
"""

import json
import os
import random
import signal
import subprocess

from checked import passed, same, skipped
from redis_source import (
    Follower,
    differences,
    execute,
    fill_every_encoding,
    fill_mixed,
    has_command,
    pipeline,
    random_writes,
    redis_server,
)
from resp import Connection

from cluster import cli_bin, cluster, eventually, free_port

REDIS_8_WRITES = [
    ["MSETEX", 2, "v8:a", 1, "v8:b", 2, "NX", "EX", 900],
    ["MSETEX", 2, "v8:a", 3, "v8:b", 4, "XX", "KEEPTTL"],
    ["HSETEX", "v8:hash", "FNX", "EX", 900, "FIELDS", 3, "a", 1, "b", 2, "c", 3],
    ["HINCRBYFLOAT", "v8:hash", "a", 0.5],
    ["HGETEX", "v8:hash", "PERSIST", "FIELDS", 1, "b"],
    ["HGETDEL", "v8:hash", "FIELDS", 1, "c"],
]
# Valkey 9.1 has the commands above, but not these.
REDIS_8_STREAM_WRITES = [
    *(["XADD", "v8:log", n, "f", "v"] for n in range(1, 9)),
    ["XGROUP", "CREATE", "v8:log", "g", 0],
    ["XREADGROUP", "GROUP", "g", "c", "COUNT", 6, "STREAMS", "v8:log", ">"],
    ["XACKDEL", "v8:log", "g", "ACKED", "IDS", 1, 2],
    ["XDELEX", "v8:log", "DELREF", "IDS", 1, 3],
    ["XACK", "v8:log", "g", 4],
    ["XTRIM", "v8:log", "MAXLEN", "~", 0, "ACKED"],
    ["XADD", "v8:log", "DELREF", "MAXLEN", 5, 9, "f", "v"],
]


def cli(node, *args, code=0, stdin=b""):
    done = subprocess.run([cli_bin(), node.address, *args], input=stdin, capture_output=True, timeout=120, check=False)
    same(done.returncode, code, f"{args}: {done.stderr}")
    return (done.stdout + done.stderr).decode()


def expect_equal(server, node, what):
    total, found = differences(server.connection, node)
    same((found[:3], total > 0), ([], True), what)
    cli(node, "flushall")


def save(server):
    server.connection.ask("SAVE")
    return server.folder / "dump.rdb"


def check_copies(program, node):
    with redis_server(program) as server:
        source = server.connection
        fill_every_encoding(source)
        file = save(server)
        data = file.read_bytes()
        for damaged in (data[:-1], data[: len(data) // 2], data[:-30] + b"?" + data[-29:], data + b"*1\r\n"):
            same("nothing was imported" in cli(node, "import", "-", code=1, stdin=damaged), True, "a damaged file")
        same(cli(node, "dbsize"), "0\n", "keys after damaged files")
        cli(node, "import", file)
        same("already has" in cli(node, "migrate", server.url, code=1), True, "a cluster with keys is refused")
        expect_equal(server, node, "import")
        for diskless in ("yes", "no"):
            source.ask("CONFIG", "SET", "repl-diskless-sync", diskless)
            cli(node, "migrate", server.url)
            expect_equal(server, node, f"migrate, diskless: {diskless}")

        source.ask("ACL", "SETUSER", "reader", "on", ">p/w", "~*", "+@all", "-psync", "-sync")
        url = server.url.replace("//", "//reader:p%2Fw@")
        same("key by key" in cli(node, "migrate", url), True, "without PSYNC")
        expect_equal(server, node, "migrate without PSYNC")
        same("needs the commands PSYNC" in cli(node, "migrate", url, "--follow", code=1), True, "follow without PSYNC")
        source.ask("REPLICAOF", server.host, free_port())
        same("NOMASTERLINK" in cli(node, "migrate", server.url, code=3), True, "a replica without its primary")
        source.ask("REPLICAOF", "NO", "ONE")
        same("WRONGPASS" in cli(node, "migrate", url.replace("%2F", ""), code=1), True, "a wrong password")

        same("skipping database 0" in cli(node, "migrate", f"{server.url}/15"), True, "one database")
        same([cli(node, "-n", db, "dbsize") for db in ("0", "15")], ["0\n", "2\n"], "one database")
        target = Connection(node.host, node.port)
        execute(target, [["RESTORE", key, 0, source.ask("DUMP", key)] for key in source.ask("KEYS", "*")])
        execute(source, [["PERSIST", key] for key in source.ask("KEYS", "*")])
        expect_equal(server, node, "RESTORE")


def check_losses(program, node):
    with redis_server(program, "--databases", "20") as server:
        source, names = server.connection, ['db 17 key "far\\x1b"']
        execute(source, [["SET", "kept", 1], ["SELECT", 17], ["SET", "far\x1b", 1], ["SELECT", 0]])
        if has_command(source, "VADD"):
            source.ask("VADD", "vectors", "VALUES", 2, 1, 2, "a")
            names.append('key "vectors"')
        source.ask("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@all", "-psync", "-sync")
        without_psync = server.url.replace("//", "//reader:pw@")
        for args in (["import", save(server)], ["migrate", server.url], ["migrate", without_psync]):
            output = cli(node, "--json", *args, code=1)
            same([name for name in names if name not in output], [], output)
            same(json.loads(output.splitlines()[0])["failed"], len(names), output)
            same(cli(node, "keys"), "kept\n", "the other keys")
            cli(node, "flushall")


def check_functions(program, node):
    def library(name, result=1):
        return f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"

    def sources(connection):
        return sorted(fields[-1] for fields in connection.ask("FUNCTION", "LIST", "WITHCODE"))

    with redis_server(program) as server:
        source, target = server.connection, Connection(node.host, node.port)
        if not has_command(source, "FUNCTION"):
            return
        execute(source, [["FUNCTION", "LOAD", library(name)] for name in "ab"])
        source.ask("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@all", "-psync", "-sync")
        without_psync = server.url.replace("//", "//reader:pw@")
        for args in (["import", save(server)], ["migrate", server.url], ["migrate", without_psync]):
            target.ask("FUNCTION", "FLUSH")
            cli(node, *args)
            same(sources(target), sources(source), args)
        dump = source.ask("FUNCTION", "DUMP")
        changes = [["LOAD", library("c")], ["FLUSH"], ["RESTORE", dump], ["LOAD", "REPLACE", library("a", 2)]]
        with Follower(node, server) as follower:
            follower.wait_for("following")
            execute(source, [["FUNCTION", *words] for words in [*changes, ["DELETE", "b"], ["LOAD", library("d")]]])
            same(follower.cut_over(), 0, follower.output())
        same((sources(target), target.ask("FCALL", "a", 0)), (sources(source), 2), "changes in the stream")
        with Follower(node, server, "--merge") as follower:
            follower.wait_for("following")
            source.ask("FUNCTION", "FLUSH")
            same((follower.process.wait(30), len(sources(target))), (1, 2), "a flush with --merge")
        target.ask("FUNCTION", "FLUSH")


def check_follow(program, node):
    with redis_server(program) as server:
        source, rng = server.connection, random.Random(2)
        fill_mixed(source, 2000)
        with Follower(node, server) as follower:
            while follower.alive() and "following" not in follower.output():
                pipeline(source, random_writes(rng, 20, 2000))
            pipeline(source, [*random_writes(rng, 2000, 2000), ["SELECT", 0]])
            source.ask("SET", "marker", 1)
            eventually(lambda: cli(node, "exists", "marker") == "1\n", "the writes are applied", 60)
            follower.wait_for("lag 0 bytes")

            # The copy expires in the cluster before the command that extends it arrives.
            execute(source, [["HSET", "sliding", "user", "ada"], ["PEXPIRE", "sliding", 2000]])
            eventually(lambda: cli(node, "ttl", "sliding") not in ("-2\n", "-1\n"), "the session is copied")
            follower.process.send_signal(signal.SIGSTOP)
            execute(source, [["HSET", "sliding", "page", 2], ["EXPIRE", "sliding", 1000]])
            eventually(lambda: cli(node, "exists", "sliding") == "0\n", "the copy expires")
            follower.process.send_signal(signal.SIGCONT)
            eventually(lambda: cli(node, "hget", "sliding", "user") == "ada\n", "the session is copied again")

            source.ask("CLIENT", "KILL", "TYPE", "replica")
            pipeline(source, random_writes(rng, 1000, 2000))
            execute(
                source,
                [words for db in range(3) for n in range(20) for words in (["SELECT", db], ["PERSIST", f"session{n}"])],
            )
            search = ["GEOSEARCHSTORE", "near", "places", "FROMLONLAT", 0, 0, "BYRADIUS", 500, "km"]
            radius = ["GEORADIUS", "places", 0, 0, 500, "km", "STOREDIST", "distances"]
            execute(source, [["GEOADD", "places", 1, 1, "here"], search, radius])
            if has_command(source, "MSETEX"):
                execute(source, REDIS_8_WRITES)
            if has_command(source, "XACKDEL"):
                execute(source, REDIS_8_STREAM_WRITES)
            same(follower.cut_over(), 0, follower.output())
            same("the cluster refused" in follower.output(), False, "commands between any keys are accepted")
        expect_equal(server, node, "follow")

        cli(node, "set", "other", "1")
        cli(node, "rpush", "conflict", "old")
        with Follower(node, server, "--merge") as follower:
            follower.wait_for("following")
            execute(source, [["SELECT", 0], ["RPUSH", "conflict", "new"]])
            eventually(lambda: cli(node, "lrange", "conflict", "0", "-1") == "new\n", "the key is replaced")
            source.ask("FLUSHALL")
            follower.wait_for("would delete")
            same((follower.process.wait(30), cli(node, "get", "other")), (1, "1"), "a flush with --merge")
        cli(node, "flushall")


def check_limits(program, _):
    limits = ["--threads", "1", "--max-memory", "2mb", "--max-value-size", "64kb"]
    with redis_server(program) as server, cluster(1, *limits) as [node]:
        source = server.connection
        with Follower(node, server) as follower:
            follower.wait_for("following")
            execute(source, [["SET", "big", "x" * 70_000], ["RPUSH", "list", *["x" * 1000] * 100]])
            execute(source, [["RPOPLPUSH", "list", "other"], ["SET", "after", 1]])
            same((follower.cut_over(), 'key "big"' in follower.output()), (1, True), follower.output())
        source.ask("DEL", "big")
        expect_equal(server, node, "large values")

        with Follower(node, server) as follower:
            follower.wait_for("following")
            follower.process.send_signal(signal.SIGINT)
            eventually(lambda: source.ask("INCR", "n") and "waiting for" in follower.output(), "writes are noticed")
            same(follower.process.wait(30), 0, follower.output())
        expect_equal(server, node, "writes after Ctrl-C")

        execute(source, [["SET", n, "x" * 1000] for n in range(5000)])
        same("evicted during the copy" in cli(node, "migrate", server.url, code=1), True, "a cluster that evicts")
        with Follower(node, server, "--merge") as follower:
            follower.wait_for("following")
            node.kill()
            same(follower.process.wait(30), 3, follower.output())


def check_tls(program, node):
    with redis_server(program) as plain:
        cert, key, port = plain.folder / "cert.pem", plain.folder / "key.pem", free_port()
        make = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        make += f" -addext basicConstraints=CA:FALSE -out {cert} -keyout {key}"
        subprocess.run(make.split(), check=True, capture_output=True)
        settings = {"tls-cert-file": cert, "tls-key-file": key, "tls-ca-cert-file": cert, "tls-port": port}
        settings = {"tls-protocols": "TLSv1.2", **settings}
        if any(
            reply != "OK" for reply in pipeline(plain.connection, [["CONFIG", "SET", *it] for it in settings.items()])
        ):
            return skipped(f"{program} has no TLS")
        plain.connection.ask("SET", "k", "v")
        options = ["--source-tls-ca", cert, "--source-tls-cert", cert, "--source-tls-key", key]
        same(
            "certificate" in cli(node, "migrate", f"rediss://127.0.0.1:{port}", *options, code=3), True, "another name"
        )
        cli(node, "migrate", f"rediss://localhost:{port}", *options)
        return expect_equal(plain, node, "TLS")


with cluster(3, "--threads", "1") as nodes:
    for server_program in os.environ.get("REDIS_SERVERS", "redis-server").split(":"):
        for check in (check_copies, check_losses, check_functions, check_follow, check_limits, check_tls):
            check(server_program, nodes[1])
print(passed())
