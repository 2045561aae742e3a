"""Runs Sentinel clients against three nodes through a crash of the master and a rolling restart.

Each client is a program in `sentinel/` with the settings of its library's documentation. It submits the numbers 0, 1,
2... until it is killed, repeats a number after an error, and prints each one that was acknowledged. The numbers end
up in a set, directly or through the library's job queue. ioredis and node-redis are found through NODE_PATH.
"""

import argparse
import contextlib
import importlib.util
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import redis
from checked import passed, same, skipped

from cluster import Node, cli_bin, eventually, free_port

PROGRAMS = Path(__file__).resolve().with_name("sentinel")
# The command of each client, and of its worker if it has one.
CLIENTS = {
    "redis-py": [[sys.executable, "redis_py.py"]],
    "ioredis": [["node", "node_clients.mjs", "ioredis"]],
    "node-redis": [["node", "node_clients.mjs", "node-redis"]],
    "sidekiq": [["ruby", "sidekiq_jobs.rb"], ["sidekiq", "-r", "./sidekiq_jobs.rb", "-c", "2"]],
    "celery": [[sys.executable, "celery_tasks.py"], [sys.executable, "celery_tasks.py", "worker"]],
}
RESUME_SECONDS_MAX = 3
PASSWORD = "a-password-for-this-check"


class Cluster:
    """Three nodes that keep their IDs, ports and data when they restart."""

    def __init__(self, stack, is_secure):
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-")))
        self.nodes, self.login, ports = [], {}, []
        stack.callback(lambda: [node.kill() for node in self.nodes])
        while len(ports) < 6:
            ports.append(free_port(ports))
        if is_secure:
            (self.folder / "password").write_text(PASSWORD)
            (self.folder / "password").chmod(0o600)
            self.create_certificate("init")
            self.login = {"password": PASSWORD, "ssl": True, "ssl_ca_certs": str(self.folder / "certs/ca.pem")}
        for index, name in enumerate("abc"):
            options = ["--node-id", name, "--data-dir", self.folder / name, "--sentinel-port", str(ports[3 + index])]
            if is_secure:
                self.create_certificate("node", name, "127.0.0.1")
                files = {"tls-cert": f"certs/{name}.pem", "tls-key": f"certs/{name}-key.pem", "tls-ca": "certs/ca.pem"}
                options += [f"--{it}={self.folder / file}" for it, file in {**files, "password-file": "password"}.items()]
            seeds = [node.address for node in self.nodes[:1]]
            self.nodes.append(Node(seeds, options, ports[index], self.folder / f"{name}.log"))
        self.wait_until_ready()

    def create_certificate(self, kind, *names):
        subprocess.run([cli_bin(), "certs", kind, self.folder / "certs", *names], check=True, capture_output=True)

    def connect(self, port):
        return redis.Redis("127.0.0.1", port, decode_responses=True, **self.login)

    def wait_until_ready(self):
        """Waits until all nodes name one master and two live replicas, and returns the master's index."""
        named = set()

        def agree():
            named.clear()
            for node in self.nodes:
                with self.connect(node.sentinel) as sentinel:
                    if [it["is_sdown"] for it in sentinel.sentinel_slaves("mymaster")] != [False, False]:
                        return False
                    named.add(sentinel.sentinel_masters()["mymaster"]["port"])
            return len(named) == 1

        eventually(agree, "the nodes agree on the master", 60, 0.1)
        return [node.port for node in self.nodes].index(named.pop())

    def restart(self, index):
        self.nodes[index] = self.nodes[index].again(self.nodes[index].seeds)
        self.wait_until_ready()


class Client:
    """A running client, with its errors and the count of its acknowledged numbers."""

    def __init__(self, stack, name, cluster):
        self.name, self.count, self.errors, self.log = name, 0, [], cluster.folder / f"{name}.log"
        self.key = f"numbers:{name}"
        settings = {"ports": [node.sentinel for node in cluster.nodes], "key": self.key, **cluster.login}
        options = {"cwd": PROGRAMS, "env": {**os.environ, "SENTINEL": json.dumps(settings)}, "start_new_session": True}
        log = stack.enter_context(self.log.open("a"))
        producer, *workers = CLIENTS[name]
        self.process = subprocess.Popen(producer, stdout=subprocess.PIPE, stderr=log, **options)
        stack.callback(kill_group, self.process)
        for worker in workers:
            stack.callback(kill_group, subprocess.Popen(worker, stdout=log, stderr=log, **options))
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            if line.strip().isdigit():
                self.count += 1
            else:
                self.errors.append(line.decode().strip())

    def wait_for(self, condition, what):
        try:
            eventually(lambda: condition() or self.process.poll(), f"{self.name} {what}", 60, 0.05)
            assert not self.process.poll(), f"{self.name} has failed"
        except AssertionError:
            print(*set(self.errors), self.log.read_text()[-3000:], sep="\n")
            raise


def is_installed(name):
    if name == "celery":
        return importlib.util.find_spec(name) is not None
    return all(shutil.which(command[0]) for command in CLIENTS[name])


def kill_group(process):
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


def wait_for_progress(clients, observer):
    """Waits until a number that each client submits from now on has arrived."""
    for client, number in [(client, client.count + 5) for client in clients]:
        client.wait_for(lambda it=client, number=number: observer.sismember(it.key, number), "makes progress")


def missing(client, observer, numbers):
    return set(numbers) - set(map(int, observer.smembers(client.key)))


def check_rolling_restart(cluster, clients):
    for _ in cluster.nodes:
        index = cluster.wait_until_ready()
        same(cluster.nodes[index].stop(), 0, "exit code")
        cluster.restart(index)
        same(cluster.wait_until_ready() != index, True, "the restarted node does not take the role back")
        observer = cluster.connect(cluster.nodes[index].port)
        wait_for_progress(clients, observer)
    for client in clients:
        numbers = range(client.count)
        client.wait_for(lambda it=client, numbers=numbers: not missing(it, observer, numbers), "has lost nothing")
        print(f"{client.name:12}rolling restart: {len(numbers)} acknowledged, none lost, {len(client.errors)} errors")
        print(*(f"    {error}\n" for error in set(client.errors)), sep="", end="")


def check_crash(cluster, clients):
    index = cluster.wait_until_ready()
    killed_at = time.monotonic()
    cluster.nodes[index].kill()
    observer = cluster.connect(cluster.nodes[index - 1].port)
    # A client's pause lasts until a number that was submitted after the crash has arrived.
    firsts, arrived = {client: client.count + 2 for client in clients}, {}

    def resumed():
        for client, first in firsts.items():
            if client not in arrived and any(observer.smismember(client.key, range(first, first + 20))):
                arrived[client] = time.monotonic() - killed_at
        return arrived

    for client in clients:
        client.wait_for(lambda it=client: it in resumed(), "resumes")
        print(f"{client.name:12}kill -9: resumed after {arrived[client]:.2f} s")
    same([it.name for it in clients if arrived[it] > RESUME_SECONDS_MAX], [], "clients that resumed late")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: those installed of {', '.join(CLIENTS)}")
    parser.add_argument("--only", choices=["plain", "secure"], help="run only without, or with, a password and TLS")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in CLIENTS]:
        parser.error(f"unknown client: {', '.join(unknown)}")
    names = options.names or [name for name in CLIENTS if is_installed(name)]
    if absent := [name for name in CLIENTS if name not in names and not options.names]:
        skipped(f"not installed, so not checked: {', '.join(absent)}")
    for mode in [options.only] if options.only else ["plain", "secure"]:
        print("With a password and TLS:" if mode == "secure" else "Without a password:")
        with contextlib.ExitStack() as stack:
            cluster = Cluster(stack, mode == "secure")
            clients = [Client(stack, name, cluster) for name in names]
            wait_for_progress(clients, cluster.connect(cluster.nodes[0].port))
            check_rolling_restart(cluster, clients)
            check_crash(cluster, clients)
    print(passed())


if __name__ == "__main__":
    main()
