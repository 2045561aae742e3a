"""The procedures of OPERATIONS.md with every kind of data under a memory limit, and the faults that a node must report.

The operator goes only by what the nodes report. check_small_disks.py covers full disks.
"""

import contextlib
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from checked import passed, same
from every_kind import EveryKind, errors, http, is_readable, send, upload
from resp import Connection

from cluster import Node, cli_bin, cluster, eventually, free_port, met

LIMIT_MIB = 16


class Operator:
    def __init__(self, folder):
        self.folder, self.nodes = folder, {}

    def start(self, name):
        options = ["--node-id", name, "--data-dir", str(self.folder / name), "--max-memory", f"{LIMIT_MIB}mb"]
        port = self.nodes.pop(name).port if name in self.nodes else free_port()
        seeds = [node.address for node in self.nodes.values()]
        self.nodes[name] = Node(seeds, [*options, "--threads", "2"], port, self.folder / f"{name}.log")

    def wait_until_ready(self):
        nodes = self.nodes.values()
        eventually(lambda: all(met(node, nodes) for node in nodes), "all nodes are ready", 90, 0.1)

    def stop(self, name):
        eventually(lambda: self.nodes[name].status(10)["safe_to_stop"], f"{name} is safe to stop", 90, 0.1)
        same(self.nodes[name].stop(), 0, "the exit code")

    def restart_all(self):
        for name in list(self.nodes):
            self.stop(name)
            self.start(name)

    def replace_all(self):
        for name in list(self.nodes):
            self.stop(name)
            shutil.rmtree(self.folder / name)
            self.start(name)
            self.wait_until_ready()

    def grow(self):
        self.start("d")

    def shrink(self):
        subprocess.run([cli_bin(), self.nodes["b"].address, "leave", "a"], check=True, capture_output=True, timeout=120)
        same(self.nodes["a"].process.wait(30), 0, "the exit code after a leave")
        del self.nodes["a"]


@contextlib.contextmanager
def three_nodes():
    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        operator = Operator(Path(folder))
        try:
            for name in "abc":
                operator.start(name)
            operator.wait_until_ready()
            yield operator
        finally:
            for node in operator.nodes.values():
                node.kill()


def check_procedures():
    with three_nodes() as operator:
        data = EveryKind(operator.nodes["b"])
        data.add(operator.nodes["b"], 200)
        for procedure in (operator.restart_all, operator.replace_all, operator.grow, operator.shrink):
            cached = [["SET", f"{procedure.__name__}:{n}", "x" * 10_000] for n in range(LIMIT_MIB * 150)]
            same(errors(send(operator.nodes["b"], cached)), set(), "refused writes to the cache")
            same(operator.nodes["b"].metrics()["trellis_evicted_keys_total"] > 0, True, "the node is at its limit")
            data.add(operator.nodes["b"], 10, 300_000)
            procedure()
            operator.wait_until_ready()
            data.check(operator.nodes["c"], f"after {procedure.__name__}")


def check_lost_blob():
    with three_nodes() as operator:
        lost = upload(operator.nodes["a"], 1000)
        eventually(lambda: len(list(operator.folder.rglob(f"{lost}*"))) == 3, "all nodes have the chunk")
        kept = upload(operator.nodes["a"], 1000)
        for file in list(operator.folder.rglob(f"{lost}*")):
            file.write_bytes(b"damaged")
        node = operator.nodes["a"]
        same([is_readable(node, blob) for blob in (lost, kept)], [False, True], "the readable blobs")
        eventually(lambda: node.status()["blobs"]["lost"] == [lost], "the status names the blob", 30, 0.1)
        same((node.metrics()["trellis_blobs_lost"], node.ready()), (1, True), "the metric and readiness")
        same(http(node, "DELETE", f"/v1/blobs/{lost}")[0], 204, "deleting the blob")
        eventually(lambda: node.status()["problems"] == [], "the problem is gone", 30, 0.1)


def check_subscribing_after_a_restart():
    with cluster(3, ports=True, named=True) as nodes:
        publisher = Connection(nodes[0].host, nodes[0].port)
        for _ in range(2):
            nodes[2].kill()
            nodes[2] = nodes[2].again([nodes[0].address])
            subscriber = Connection(nodes[2].host, nodes[2].port)
            subscriber.ask("SUBSCRIBE", "news")
            for n in range(50):
                publisher.ask("PUBLISH", "news", n)
                time.sleep(0.005)
            same([int(subscriber.read()[2]) for _ in range(50)], list(range(50)), "the messages")
            eventually(lambda: all(met(node, nodes) for node in nodes), "all nodes are ready", 30)


check_procedures()
check_lost_blob()
check_subscribing_after_a_restart()
print(passed())
