"""Passwords as published clients use them: redis-py, redis-cli, pymemcache, urllib. And the same dialogues with redis-server under `requirepass`, where it is
installed, byte for byte."""

import base64
import contextlib
import shutil
import socket
import ssl
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from pathlib import Path

import redis
from pymemcache.client.base import Client as Memcached
from pymemcache.exceptions import MemcacheClientError

from checked import passed, same, skipped
from cluster import Node, cli_bin, eventually, free_port

PASSWORD = "hunter2"
# Before and after the login, and around it. INFO and the like say different things in each server.
DIALOGUES = [
    ["PING", "GET", "GET a", "NOPE", "HELLO", "HELLO 3", "HELLO 9", "MULTI", "EXEC", "SUBSCRIBE a", "CLIENT GETNAME", "QUIT"],
    ["AUTH x", "AUTH x y", "AUTH default x", "AUTH a b c", f"AUTH {PASSWORD}", "PING", "ACL WHOAMI", "ACL USERS", "AUTH x", "PING"],
    ["HELLO 3 AUTH default no", "HELLO 2 AUTH default no SETNAME bob", f"AUTH default {PASSWORD}", "CLIENT GETNAME"],
    [f"AUTH {PASSWORD}", "RESET", "GET a", f"AUTH {PASSWORD}", "SET a 1", "MULTI", "GET a", "RESET", "EXEC"],
    ["ACL CAT nope", f"AUTH {PASSWORD}", "ACL CAT nope", "ACL WHOAMI x", "ACL", "ACL CAT x y", "CLIENT KILL USER default"],
    ["*11\r\n"],
    ["*2\r\n$4\r\nAUTH\r\n$16385\r\n"],
    ["*2\r\n$16385\r\n"],
]


def raises(kind, call, what):
    try:
        got = call()
    except kind:
        got = kind
    same(got, kind, what)


def dialogue(port, lines):
    """The answer to each line, each read until nothing more comes for a moment."""
    answers = []
    with socket.create_connection(("127.0.0.1", port)) as client:
        for line in lines:
            # A password takes a while to look at.
            client.settimeout(3)
            client.sendall(line.encode() if "\r\n" in line else f"{line}\r\n".encode())
            answer = b""
            with contextlib.suppress(TimeoutError, ConnectionError):
                while more := client.recv(65536):
                    answer += more
                    client.settimeout(0.15)
            answers.append(answer)
    return answers


def same_as_redis(node):
    if not shutil.which("redis-server"):
        skipped("check_security: no redis-server here, not compared")
        return
    port = free_port([node.port])
    server = subprocess.Popen(["redis-server", "--port", str(port), "--save", "", "--requirepass", PASSWORD], stdout=subprocess.DEVNULL)
    try:
        def answers():
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 0.2):
                return True

        eventually(answers, "redis-server listens")
        for lines in DIALOGUES:
            for line, ours, theirs in zip(lines, dialogue(node.port, lines), dialogue(port, lines)):
                same(ours, theirs, f"{line!r} in {lines}")
    finally:
        server.kill()
        server.wait()


def redis_py(node):
    for protocol in (2, 3):
        known = redis.Redis(port=node.port, password=PASSWORD, protocol=protocol)
        same([known.set("k", "v"), known.get("k")], [True, b"v"], "a client with the password")
        named = redis.Redis(port=node.port, username="shop", password="shop-pw", protocol=protocol)
        same(named.set("shop:1", "v"), True, "a user's own key")
        raises(redis.exceptions.NoPermissionError, lambda: named.get("k"), "a foreign key")
        raises(redis.exceptions.NoPermissionError, lambda: named.config_get("*"), "settings")
        same(str(named.acl_whoami()).strip("b'"), "shop", "ACL WHOAMI")
        with named.pipeline() as transaction:
            transaction.set("shop:2", "x").get("shop:2")
            same(transaction.execute(), [True, b"x"], "a transaction on its own keys")
        raises(redis.exceptions.AuthenticationError, redis.Redis(port=node.port, password="no", protocol=protocol).ping, "a wrong password")
        raises(redis.exceptions.AuthenticationError, redis.Redis(port=node.port, protocol=protocol).ping, "no password")
    url = redis.from_url(f"redis://shop:shop-pw@127.0.0.1:{node.port}/0")
    same(url.get("shop:1"), b"v", "a URL with name and password")


def redis_cli(node):
    asked = ["redis-cli", "-p", str(node.port), "--no-auth-warning"]
    told = subprocess.run([*asked, "-a", PASSWORD, "get", "k"], capture_output=True, text=True, timeout=10)
    same(told.stdout, "v\n", "redis-cli -a")
    told = subprocess.run([*asked, "--user", "shop", "--pass", "shop-pw", "get", "k"], capture_output=True, text=True, timeout=10)
    same(told.stdout.startswith("NOPERM"), True, "redis-cli --user")


def memcached(node):
    client = Memcached(("127.0.0.1", node.memcached), default_noreply=False)
    raises(MemcacheClientError, lambda: client.get("shop:1"), "a stranger")
    client.close()
    same(client.set("login", "shop shop-pw"), True, "the login of memcached's -Y")
    same(client.get("shop:1"), b"v", "a user's own key")
    raises(MemcacheClientError, lambda: client.get("k"), "a foreign key")


def http(node):
    def status(path, *header):
        request = urllib.request.Request(f"http://{node.admin}{path}", headers=dict([header]) if header else {})
        try:
            with urllib.request.urlopen(request, timeout=5) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            return error.code

    basic = "Basic " + base64.b64encode(b"shop:shop-pw").decode()
    same([status("/health/live"), status("/metrics"), status("/v1/kv/k")], [200, 401, 401], "a stranger")
    same([status("/metrics", "Authorization", basic), status("/v1/kv/shop:1", "Authorization", basic)], [200, 200], "a user")
    same([status("/v1/kv/k", "Authorization", basic), status("/v1/kv/k", "Authorization", f"Bearer {PASSWORD}")], [403, 200], "a foreign key")


def tls(folder):
    """Every port by TLS, with the certificates that `trellis-cli certs` makes."""
    certs = str(folder / "certs")
    for arguments in (["init", certs], ["node", certs, "a"]):
        subprocess.run([cli_bin(), "certs", *arguments], capture_output=True, timeout=10, check=True)
    (folder / "key").write_text("k" * 32)
    files = ["--tls-cert", f"{certs}/a.pem", "--tls-key", f"{certs}/a-key.pem", "--tls-ca", f"{certs}/ca.pem"]
    node = Node(options=[*files, "--cluster-key-file", str(folder / "key"), "--node-id", "a", "--memcached-port", "0"])
    try:
        ca = f"{certs}/ca.pem"
        client = redis.Redis(port=node.port, ssl=True, ssl_ca_certs=ca, ssl_check_hostname=True)
        large = bytes(range(256)) * 20_000
        same([client.set("k", large), client.get("k") == large], [True, True], "redis-py by TLS, 5 MB")
        with client.pipeline(transaction=False) as pipeline:
            for n in range(10_000):
                pipeline.set(f"p{n}", n)
            same(pipeline.execute(), [True] * 10_000, "a pipeline by TLS")
        raises(redis.exceptions.ConnectionError, redis.Redis(port=node.port, ssl=True).ping, "an authority that nobody trusts")
        raises(redis.exceptions.RedisError, redis.Redis(port=node.port).ping, "plain text")
        told = subprocess.run(["redis-cli", "--tls", "--cacert", ca, "-p", str(node.port), "get", "p7"], capture_output=True, text=True, timeout=10)
        same(told.stdout, "7\n", "redis-cli --tls")
        context = ssl.create_default_context(cafile=ca)
        items = Memcached(("localhost", node.memcached), tls_context=context, default_noreply=False)
        same(items.get("p8"), b"8", "pymemcache by TLS")
        told = subprocess.run(["curl", "-s", "--cacert", ca, f"https://{node.admin}/v1/kv/p9"], capture_output=True, text=True, timeout=10)
        same(told.stdout, "9", "curl")
    finally:
        node.kill()


def main():
    folder = Path(tempfile.mkdtemp(prefix="trellis-"))
    (folder / "password").write_text(PASSWORD)
    entry = subprocess.run([cli_bin(), "user", "shop", "--keys", "shop:"], input="shop-pw\n", capture_output=True, text=True, timeout=10, check=True)
    (folder / "users").write_text(entry.stdout)
    files = ["--password-file", str(folder / "password")]
    node = Node(options=[*files, "--memcached-port", "0"])
    try:
        same_as_redis(node)
    finally:
        node.kill()
    node = Node(options=[*files, "--users-file", str(folder / "users"), "--memcached-port", "0"])
    try:
        started = time.monotonic()
        redis_py(node)
        redis_cli(node)
        memcached(node)
        http(node)
        tls(folder)
        print(f"check_security: {passed()}, with clients in {time.monotonic() - started:.1f} s")
    finally:
        node.kill()


if __name__ == "__main__":
    main()
