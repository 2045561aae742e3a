"""A cluster on loopback, with data directories and Sentinel. It needs no privileges."""

import contextlib

from clients import cluster as processes

from harness.cluster import Cluster, Login, Node


class LocalNode(Node):
    def __init__(self, cluster, node_id, folder, options):
        super().__init__(node_id, "127.0.0.1", cluster.login)
        self.cluster = cluster
        self.log_file = folder / f"{node_id}.log"
        self.options = ["--mode", cluster.mode, "--node-id", node_id, "--data-dir", folder / node_id, *options]
        self.port = processes.free_port([node.port for node in cluster.nodes])
        self.admin_port = self.port + 10_000
        self.sentinel_port = 0

    def start(self):
        seeds = [f"{node.host}:{node.port}" for node in self.cluster.nodes if node is not self]
        options = [*self.options, "--sentinel-port", str(self.sentinel_port)]
        self.process = processes.Node(seeds, options, self.port, self.log_file)
        self.sentinel_port = self.process.sentinel

    def stop(self):
        assert self.process.stop() == 0

    def kill(self):
        self.process.kill()

    def log(self):
        return self.log_file.read_text(errors="replace")


@contextlib.contextmanager
def local_cluster(folder, mode, *options, size=3):
    """Yields a settled cluster. It prints the logs at the end, which pytest shows if the test has failed."""
    cluster = Cluster(mode, Login())
    try:
        for number in range(size):
            node = LocalNode(cluster, f"node{number}", folder, options)
            node.start()
            cluster.nodes.append(node)

        cluster.settle()
        yield cluster
    finally:
        print(cluster.logs())
        for node in cluster.nodes:
            node.kill()
