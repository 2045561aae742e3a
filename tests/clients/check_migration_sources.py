"""Migration from sources other than one healthy primary: every key arrives, or the command fails with the cause."""

import contextlib
import select
import signal
import socket
import socketserver
import subprocess
import threading

from checked import passed, same
from redis_source import Follower, execute, redis_server
from resp import Connection

from cluster import Process, cli_bin, cluster, eventually, free_port

REDIS = "redis-server"
LIBRARY_CHANGES = [
    ["LOAD", "REPLACE", "#!lua name=kept\nredis.register_function('kept', function() return 1 end)"],
    ["LOAD", "#!lua name=old\nredis.register_function('old', function() return 1 end)"],
    ["DELETE", "old"],
]


def cli(node, *args, code=0):
    done = subprocess.run([cli_bin(), node.address, *args], capture_output=True, text=True, timeout=120, check=False)
    same(done.returncode, code, f"{args}: {done.stderr}")
    return done.stdout + done.stderr


def fill(server, count, tag=""):
    execute(server.connection, [["SET", f"{tag}{n}", n] for n in range(count)])


def expect_keys(node, count, what):
    same(cli(node, "dbsize"), f"{count}\n", what)
    cli(node, "flushall")


def is_listening(port):
    with contextlib.suppress(OSError):
        Connection("127.0.0.1", port).close()
        return True


def check_sentinel(node):
    with redis_server(REDIS) as first, redis_server(REDIS) as second:
        fill(second, 100)
        port, config = free_port(), first.folder / "sentinel.conf"
        masters = [f"sentinel monitor {name} 127.0.0.1 {it.port} 1" for name, it in (("a", first), ("b", second))]
        config.write_text("\n".join([f"port {port}", "bind 127.0.0.1", *masters, ""]))
        sentinel = Process([REDIS, config, "--sentinel"], first.folder / "sentinel.log", stdout=subprocess.DEVNULL)
        try:
            eventually(lambda: is_listening(port), "the Sentinel starts")
            same("one of: a, b" in cli(node, "migrate", f"127.0.0.1:{port}", code=1), True, "the masters are named")
            cli(node, "migrate", f"127.0.0.1:{port}", "--source-master", "b")
            expect_keys(node, 100, "through a Sentinel")
        finally:
            sentinel.kill()


def check_broken_replica(node):
    with redis_server(REDIS) as primary, redis_server(REDIS, "--replicaof", "127.0.0.1", str(primary.port)) as replica:
        fill(primary, 100)
        eventually(lambda: replica.connection.ask("DBSIZE") == 100, "the replica has the keys")
        with Follower(node, replica) as follower:
            follower.wait_for("following")
            same("WAIT" in follower.output(), True, "the notice about WAIT")
            execute(primary.connection, [["CONFIG", "SET", "requirepass", "x"], ["CLIENT", "KILL", "TYPE", "replica"]])
            same((follower.cut_over(), "lost its primary" in follower.output()), (3, True), follower.output())
        cli(node, "flushall")


def check_cluster(node):
    with redis_server(REDIS, "--cluster-enabled", "yes") as a, redis_server(REDIS, "--cluster-enabled", "yes") as b:
        execute(a.connection, [["CLUSTER", "ADDSLOTS", *range(8000)], ["CLUSTER", "MEET", b.host, b.port]])
        b.connection.ask("CLUSTER", "ADDSLOTS", *range(8000, 16_384))
        eventually(lambda: all(b"state:ok" in it.connection.ask("CLUSTER", "INFO") for it in (a, b)), "it forms", 30)
        fill(a, 30, "{b}")
        fill(b, 20, "{a}")
        cli(node, "migrate", a.url)
        expect_keys(node, 50, "a whole Redis Cluster")
        for moves_slot in (False, True):
            with Follower(node, b) as follower:
                follower.wait_for("following")
                fill(a, 40, "{b}")
                for shard in (a, b):
                    execute(shard.connection, [["FUNCTION", *words] for words in LIBRARY_CHANGES])
                if moves_slot:
                    a.connection.ask("CLUSTER", "SETSLOT", 0, "MIGRATING", b.connection.ask("CLUSTER", "MYID"))
                follower.process.send_signal(signal.SIGINT)
                result = (follower.process.wait(60), "moves slots" in follower.output())
                same(result, (int(moves_slot), moves_slot), follower.output())
            expect_keys(node, 60, "following a Redis Cluster")
            same(cli(node, "fcall", "kept", "0"), "1\n", "a library from both shards")


def check_files(node):
    with redis_server(REDIS, "--appendonly", "yes") as server:
        fill(server, 100)
        [base] = server.folder.glob("appendonlydir/*.rdb")
        same("append-only" in cli(node, "import", base, code=1), True, "the base of an append-only directory")
        dump = subprocess.run(["redis-cli", "-p", str(server.port), "--rdb", "-"], capture_output=True, check=True)
        (server.folder / "piped.rdb").write_bytes(dump.stdout)
        cli(node, "import", server.folder / "piped.rdb")
        expect_keys(node, 100, "a dump written to a pipe")


class Redis5Login(socketserver.BaseRequestHandler):
    """Forwards to a newer server, but refuses AUTH with a user name as Redis 5 does."""

    def handle(self):
        with socket.create_connection(self.server.upstream) as upstream:
            peers = {self.request: upstream, upstream: self.request}
            while data := (ready := select.select(list(peers), [], [])[0][0]).recv(65_536):
                if data.startswith(b"*3\r\n$4\r\nAUTH"):
                    ready.sendall(b"-ERR wrong number of arguments for 'auth' command\r\n")
                else:
                    peers[ready].sendall(data)


def check_logins(node):
    with redis_server(REDIS) as server:
        fill(server, 100)
        for denied in (["-info"], ["-info", "-psync", "-sync"]):
            server.connection.ask("ACL", "SETUSER", "reader", "on", ">pw", "~*", "+@all", *denied)
            cli(node, "migrate", server.url.replace("//", "//reader:pw@"))
            expect_keys(node, 100, f"a user with {denied}")
        server.connection.ask("ACL", "SETUSER", "reader", "+@all", "-scan")
        output = cli(node, "migrate", server.url.replace("//", "//reader:pw@"), "--merge")
        same("not compared by name" in output, True, output)
        expect_keys(node, 100, "a user without SCAN")
        server.connection.ask("CONFIG", "SET", "requirepass", "pw")
        with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Redis5Login) as old:
            old.upstream = (server.host, server.port)
            threading.Thread(target=old.serve_forever, daemon=True).start()
            cli(node, "migrate", f"redis://:pw@127.0.0.1:{old.server_address[1]}")
            old.shutdown()
        expect_keys(node, 100, "the password of Redis 5")


with cluster(1) as [target]:
    for check in (check_sentinel, check_broken_replica, check_cluster, check_files, check_logins):
        check(target)
print(passed())
