"""Nodes with TLS in network namespaces, with NAT, firewalls and long delays between them.

Needs root, iproute2 and nftables. The kernel's netem is often missing, so a process delays packets in a TUN device.
"""

import collections
import contextlib
import fcntl
import json
import multiprocessing
import os
import select
import struct
import subprocess
import tempfile
import time
from pathlib import Path

import redis
import stage  # noqa: F401 (puts tests/clients on the path)
from netns import ip
from redis.backoff import NoBackoff
from redis.retry import Retry

from cluster import Node, cli_bin, eventually

PORT = 5000
# Large packets keep the delaying process from using a whole core.
MTU = 9000
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


def run(*command, **options):
    return subprocess.run(
        [*map(str, command)], check=True, capture_output=True, text=True, timeout=300, **options
    ).stdout


class Site:
    """Starts nodes in the namespaces of `network`, and kills them on exit. Clients use their Unix sockets."""

    def __init__(self, network, *options):
        self.network, self.options, self.nodes = network, options, {}
        self.stack = contextlib.ExitStack()
        self.folder = Path(self.stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-")))
        run(cli_bin(), "certs", "init", self.folder)
        (self.folder / "key").write_text(os.urandom(32).hex())

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for n, node in self.nodes.items():
            node.kill()
            if failure:
                print(f"log of n{n}:\n{node.log_tail()}")
        self.stack.close()

    def start(self, n, *options, seeds=(0,), prefix=None):
        """Starts node `n`, or starts it again. By default it listens on the address of namespace `n`."""
        name, file = f"n{n}", lambda suffix: str(self.folder / suffix)
        if n not in self.nodes:
            run(cli_bin(), "certs", "node", self.folder, name, self.network.address(n))
        tls = ["--tls-cert", file(f"{name}.pem"), "--tls-key", file(f"{name}-key.pem"), "--tls-ca", file("ca.pem")]
        own = ["--node-id", name, "--data-dir", file(name), "--unix", file(f"{name}.sock"), "--threads", "1"]
        host = [] if prefix else ["--host", self.network.address(n)]
        options = [*tls, *own, *host, "--cluster-key-file", file("key"), *self.options, *options]
        seeds = [f"{self.network.address(seed)}:{PORT}" for seed in seeds if seed != n]
        self.nodes[n] = Node(seeds, options, PORT, file(f"{name}.log"), prefix or self.network.command(n, []))

    def cli(self, n, *words):
        return run(cli_bin(), self.folder / f"n{n}.sock", *words)

    def status(self, n):
        return json.loads(self.cli(n, "status", "--json"))

    def member(self, n, other):
        return next((member for member in self.status(n)["members"] if member["id"] == f"n{other}"), {})

    def client(self, n, level="one", tls=False):
        """A client that never repeats a command."""
        where = {"unix_socket_path": str(self.folder / f"n{n}.sock")}
        if tls:
            where = {"host": self.network.address(n), "port": PORT, "ssl": True, "ssl_ca_certs": self.folder / "ca.pem"}
        client = redis.Redis(**where, single_connection_client=True, socket_timeout=20, retry=Retry(NoBackoff(), 0))
        client.execute_command("TRELLIS", "CONSISTENCY", level)
        return client

    def await_complete(self, seconds_max=90):
        """Returns the seconds until every node is ready and sees every copy."""

        def is_complete(n):
            status = self.status(n)
            alive = sum(member["state"] == "alive" for member in status["members"])
            return alive == len(self.nodes) and not status["under_replicated_partitions"] and not status["not_ready"]

        return eventually(lambda: all(map(is_complete, self.nodes)), "the cluster is complete", seconds_max, 0.2)

    def create_strong_keyspace(self):
        self.cli(0, "keyspace", "create", "strong", "--prefix", "s:", "--mode", "strong", "--shards", "3")
        self.await_complete()

    def logs(self):
        return "".join(Path(node.log).read_text() for node in self.nodes.values())


@contextlib.contextmanager
def firewall(*rules):
    """Applies nftables rules to the packets between namespaces."""
    chain = "; ".join(["type filter hook forward priority 0", *rules])
    run("nft", "-f", "-", input=f"table ip f {{ chain c {{ {chain}; }}; }}")
    try:
        yield
    finally:
        run("nft", "delete", "table", "ip", "f")


@contextlib.contextmanager
def behind_nat(network, n):
    """Makes namespace `n` a NAT. Yields the command prefix for a host behind it, which always has the same address."""
    gateway, host = network.space(n), f"{network.space(n)}-host"
    ip("netns", "add", host)
    try:
        ip("-n", gateway, "link", "add", "lan", "type", "veth", "peer", "name", "eth0", "netns", host)
        for space, device, address in ((gateway, "lan", "192.168.1.1/24"), (host, "eth0", "192.168.1.2/24")):
            ip("-n", space, "addr", "add", address, "dev", device)
            ip("-n", space, "link", "set", device, "up")
        ip("-n", host, "link", "set", "lo", "up")
        ip("-n", host, "route", "add", "default", "via", "192.168.1.1")
        run(*network.command(n, ["sysctl", "-qw", "net.ipv4.ip_forward=1"]))
        rules = """table ip nat {
            chain out { type nat hook postrouting priority 100; oif eth0 masquerade random; }
            chain in { type filter hook input priority 0; drop; }
            chain through { type filter hook forward priority 0; meta l4proto udp counter drop; }\n}"""
        run(*network.command(n, ["nft", "-f", "-"]), input=rules)
        yield ["ip", "netns", "exec", host]
    finally:
        run(*network.command(n, ["nft", "flush", "ruleset"]))
        ip("-n", gateway, "link", "del", "lan", check=False)
        ip("netns", "del", host)


def hold_packets(device, seconds):
    queue = collections.deque()
    while True:
        wait = max(0, queue[0][0] - time.monotonic()) if queue else None
        if select.select([device], [], [], wait)[0]:
            queue.append((time.monotonic() + seconds, os.read(device, 2 * MTU)))
        while queue and queue[0][0] <= time.monotonic():
            os.write(device, queue.popleft()[1])


@contextlib.contextmanager
def distant(network, round_trip_ms, megabits=100):
    """Delays the packets between namespaces, and limits what each receives. Clients in the router are not delayed."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", b"delay", IFF_TUN | IFF_NO_PI))
    ip("link", "set", "delay", "up", "mtu", MTU, "txqueuelen", 10_000)
    ip("route", "add", "default", "dev", "delay", "table", 7)
    for n in range(network.size):
        ip("link", "set", f"n{n}", "mtu", MTU)
        ip("-n", network.space(n), "link", "set", "eth0", "mtu", MTU)
        # The usual default. Hosts differ, and BBR pauses a connection every ten seconds to measure its round trip.
        ip("-n", network.space(n), "route", "change", "default", "via", f"10.77.{n + 1}.1", "congctl", "cubic")
        ip("rule", "add", "iif", f"n{n}", "table", 7, "priority", 200)
        run(*f"tc qdisc add dev n{n} root tbf rate {megabits}mbit burst 128k latency 200ms".split())
    process = multiprocessing.get_context("fork").Process(target=hold_packets, args=(device, round_trip_ms / 2000))
    process.start()
    try:
        yield
    finally:
        process.kill()
        process.join()
        os.close(device)
        for n in range(network.size):
            ip("rule", "del", "iif", f"n{n}", "table", 7)
            run("tc", "qdisc", "del", "dev", f"n{n}", "root")
