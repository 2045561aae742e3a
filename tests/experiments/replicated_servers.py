"""Three-node Valkey and etcd clusters, for comparisons with strong keyspaces."""

import contextlib
import json
import shutil
import tempfile
import urllib.request
from pathlib import Path

from redis import Redis
from servers import ping, redis_server, started

from cluster import Process, eventually, free_port

SENTINEL_CONFIG = """bind 127.0.0.1
port {port}
sentinel monitor queues 127.0.0.1 {primary} 2
sentinel down-after-milliseconds queues 1000
sentinel failover-timeout queues 3000
"""


def connect(server):
    return Redis(server.host, server.port, decode_responses=True)


class Valkey:
    """A primary and two replicas that sync their AOF every second. `stack` stops them."""

    def __init__(self, stack, binary):
        self.stack, self.binary, self.nodes, self.sentinels = stack, binary, [], []
        settings = ["--bind", "127.0.0.1", "--appendonly", "yes", "--repl-diskless-sync-delay", "0"]
        for _ in range(3):
            self.nodes.append(self.own(redis_server(binary, more=settings)))
        self.follow(1, 0)
        self.follow(2, 0)

    def own(self, server):
        self.stack.callback(shutil.rmtree, server.folder, ignore_errors=True)
        self.stack.callback(server.kill)
        return server

    def follow(self, replica, primary):
        client = connect(self.nodes[replica])
        client.replicaof("127.0.0.1", self.nodes[primary].port)
        eventually(lambda: client.info("replication").get("master_link_status") == "up", "the replica syncs", 30, 0.1)

    def start_sentinels(self):
        for _ in range(3):
            port, config = free_port(), Path(tempfile.mkdtemp(prefix="trellis-"), "sentinel.conf")
            config.write_text(SENTINEL_CONFIG.format(port=port, primary=self.nodes[0].port))
            self.sentinels.append(self.own(started([self.binary, config, "--sentinel"], port, ping, config.parent)))
        eventually(lambda: all(view["sentinels"] == 3 for view in self.views()), "the sentinels meet", 30, 0.1)

    def views(self):
        return [connect(sentinel).info("sentinel")["master0"] for sentinel in self.sentinels]

    def leader(self):
        """Waits until the sentinels agree on a running primary, and returns its index."""
        leaders = []

        def is_elected():
            addresses = {view["address"] for view in self.views()}
            leaders.extend(i for i, node in enumerate(self.nodes) if node.alive() and addresses == {node.address})
            return leaders

        eventually(is_elected, "a primary is elected", 60, 0.1)
        return leaders[0]

    def restart(self, index):
        """The node starts as a replica, so that it accepts no writes that it would later discard."""
        old, primary = self.nodes[index], self.leader()
        arguments = [*old.arguments, "--replicaof", "127.0.0.1", str(self.nodes[primary].port)]
        self.nodes[index] = self.own(started(arguments, old.port, ping, old.folder))
        self.follow(index, primary)


class Etcd:
    """Three members with default settings. `stack` stops them."""

    def __init__(self, stack, binary):
        folder, ports = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-"))), []
        for _ in range(6):
            ports.append(free_port(ports))
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        self.urls, peers = urls[:3], urls[3:]
        members = ",".join(f"{i}={peer}" for i, peer in enumerate(peers))
        for i, (url, peer) in enumerate(zip(self.urls, peers, strict=True)):
            arguments = [binary, "--name", str(i), "--initial-cluster", members]
            arguments += ["--listen-client-urls", url, "--advertise-client-urls", url]
            arguments += ["--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
            stack.callback(Process(arguments, folder / f"{i}.log", cwd=folder).kill)
        eventually(lambda: self.leader() is not None, "etcd elects a leader", 30, 0.1)

    def status(self, index):
        with urllib.request.urlopen(f"{self.urls[index]}/v3/maintenance/status", b"{}", timeout=10) as response:
            return json.load(response)

    def revision(self, index):
        return int(self.status(index)["header"]["revision"])

    def leader(self):
        with contextlib.suppress(OSError):
            for index, status in enumerate([self.status(i) for i in range(3)]):
                if status.get("leader") == status["header"]["member_id"]:
                    return index
        return None
