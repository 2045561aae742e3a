"""Runs Predis, hiredis and redis-rs against three nodes in both modes, directly and through Sentinel.

Each library has a program in `libraries/`, which is run as `PROGRAM direct|sentinel USER PASSWORD PREFIX PORT...`, once
with the password of `default` (USER is empty) and once as a restricted user. Its keys and channels start with PREFIX.
It checks a multi-key command, a transaction, a script, pub/sub and a blocking pop. Through Sentinel it also reads
`PREFIXreplica` from a replica. It then prints `passed`. A direct client exits. A Sentinel client sets `PREFIXcount` to
0, 1, 2... until it is killed, repeats a number after an error, and prints each one that was acknowledged.
"""

import argparse
import contextlib
import os
import secrets
import shutil
import subprocess
import tempfile
import threading
import time
from dataclasses import dataclass
from pathlib import Path

from checked import passed, same, skipped
from resp import Connection

from cluster import Node, eventually, free_port

PROGRAMS = Path(__file__).resolve().with_name("libraries")
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", PROGRAMS.parents[2] / "target")).resolve() / "libraries"
PASSWORD = "a-password-for-this-check"
RESTRICTED = ["on", f">{PASSWORD}", "~*", "&*", "+@all", "-@dangerous"]
RESUME_SECONDS_MAX = 5


@dataclass(frozen=True)
class Library:
    name: str
    command: tuple
    build: tuple = ()
    # The dangerous commands that the library needs through Sentinel, as it does with Redis.
    sentinel_rules: tuple = ()
    sentinel_auth: str = "required"
    reads_replicas: bool = True


LIBRARIES = [
    # Predis 1 sends Sentinel no password.
    Library("predis", ("php", PROGRAMS / "predis.php"), sentinel_rules=("+role",), sentinel_auth="none"),
    Library(
        "hiredis",
        (TARGET / "hiredis",),
        build=("cc", "-Wall", "-Wextra", "-Werror", "-o", TARGET / "hiredis", PROGRAMS / "hiredis.c", "-lhiredis"),
        sentinel_rules=("+role",),
    ),
    Library(
        "redis-rs",
        (TARGET / "debug/check-redis-rs",),
        build=("cargo", "build", "--locked", f"--manifest-path={PROGRAMS}/redis-rs/Cargo.toml", "--target-dir", TARGET),
        sentinel_rules=("+role",),
    ),
]


class Cluster:
    """Three nodes with a password, Sentinel ports and replica ports."""

    def __init__(self, stack, mode, *options):
        self.stack, self.nodes = stack, []
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-")))
        options = ["--mode", mode, "--sentinel-port", "0", "--replica-port", "0", *options]
        for name, secret in {"password": PASSWORD, "cluster-key": secrets.token_hex(32)}.items():
            (self.folder / name).write_text(secret)
            (self.folder / name).chmod(0o600)
            options += [f"--{name}-file", self.folder / name]
        for name in "abc":
            seeds = [node.address for node in self.nodes[:1]]
            own = ["--node-id", name, "--data-dir", self.folder / name]
            self.nodes.append(Node(seeds, options + own, free_port(), self.folder / f"{name}.log"))
            stack.callback(self.nodes[-1].kill)
        eventually(lambda: all(node.ready() for node in self.nodes), "all nodes are ready", 60, 0.1)
        self.sentinels = [self.connect(node.sentinel) for node in self.nodes]
        eventually(self.has_settled, "all Sentinels name one master and two live replicas", 60, 0.1)
        master = int(self.sentinels[0].ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])
        # Clients try the Sentinels in this order, so they also lose their Sentinel when the master is killed.
        self.nodes.sort(key=lambda node: node.port != master)
        self.master, *self.replicas = self.nodes

    def has_settled(self):
        masters = {str(it.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")) for it in self.sentinels}
        replicas = [replica for it in self.sentinels for replica in it.ask("SENTINEL", "REPLICAS", "mymaster")]
        return len(masters) == 1 and [it[it.index(b"flags") + 1] for it in replicas] == [b"slave"] * 6

    def connect(self, port):
        connection = Connection("127.0.0.1", port)
        self.stack.callback(connection.close)
        connection.ask("AUTH", PASSWORD)
        return connection

    def add_user(self, name, *rules):
        self.connect(self.master.port).ask("ACL", "SETUSER", name, *RESTRICTED, *rules)


class Client:
    """A running program, with the times at which its writes were acknowledged."""

    def __init__(self, cluster, library, route, is_restricted):
        self.library, self.has_passed, self.acknowledged = library, False, []
        self.name = f"{library.name}, {route}, {'restricted user' if is_restricted else 'password'}"
        user = f"{library.name}-{route}" if is_restricted else ""
        self.prefix = f"{library.name}:{route}:{is_restricted}:"
        if user:
            cluster.add_user(user, *(library.sentinel_rules if route == "sentinel" else ()))
        cluster.connect(cluster.master.port).ask("SET", f"{self.prefix}replica", "value")
        ports = [node.sentinel for node in cluster.nodes] if route == "sentinel" else [cluster.replicas[0].port]
        command = [*library.command, route, user, PASSWORD, self.prefix, *map(str, ports)]
        self.log = cluster.folder / f"{self.name}.log"
        with self.log.open("w") as log:
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        cluster.stack.callback(self.process.wait)
        cluster.stack.callback(self.process.kill)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            self.has_passed |= line == "passed\n"
            if line.strip().isdigit():
                self.acknowledged.append(time.monotonic())

    def wait_for(self, condition, what):
        with contextlib.suppress(AssertionError):
            eventually(lambda: condition() or not self.reader.is_alive(), what, 60, 0.05)
        if not condition():
            print(self.log.read_text()[-3000:])
        same(bool(condition()), True, f"{self.name}: {what}")


def check_direct(cluster, library, is_restricted):
    client = Client(cluster, library, "direct", is_restricted)
    client.wait_for(lambda: client.has_passed, "passes its checks")
    same(client.process.wait(30), 0, f"{client.name}: exit code")
    print(f"{client.name:49} passed")


def start_through_sentinel(cluster, library, is_restricted):
    monitors = [cluster.connect(node.port) for node in cluster.replicas]
    for monitor in monitors:
        monitor.ask("MONITOR")
    client = Client(cluster, library, "sentinel", is_restricted)
    client.wait_for(lambda: client.has_passed and client.acknowledged, "passes its checks and writes")
    commands = []
    for node, monitor in zip(cluster.replicas, monitors):
        cluster.connect(node.port).ask("ECHO", "end of log")
        while "end of log" not in (line := monitor.read()):
            commands.append(line)
        monitor.close()
    is_read = any(f'"{client.prefix}replica"' in line for line in commands)
    same(is_read, library.reads_replicas, f"{client.name}: a replica served the read")
    return client


def check_crash(cluster, clients):
    killed_at = time.monotonic()
    cluster.master.kill()
    # The old master may have acknowledged a number that is not printed yet.
    firsts = {client: len(client.acknowledged) + 1 for client in clients}
    observer, late = cluster.connect(cluster.replicas[0].port), []
    for client, first in firsts.items():
        client.wait_for(lambda it=client, first=first: len(it.acknowledged) > first, "resumes")
        seconds = client.acknowledged[first] - killed_at
        print(f"{client.name:49} passed, resumed {seconds:.2f} s after kill -9")
        same(int(observer.ask("GET", f"{client.prefix}count")) >= first, True, f"{client.name}: the write is stored")
        if seconds > RESUME_SECONDS_MAX:
            late.append(client.name)
    same(late, [], "clients that resumed late")


def check(mode, sentinel_auth, libraries):
    print(f"--mode {mode} --sentinel-auth {sentinel_auth}:")
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, mode, "--sentinel-auth", sentinel_auth, "--cluster-commands", "off")
        runs = [(library, is_restricted) for library in libraries for is_restricted in (False, True)]
        for run in runs:
            check_direct(cluster, *run)
        check_crash(cluster, [start_through_sentinel(cluster, *run) for run in runs])


def is_installed(library):
    headers = {"predis": "/usr/share/php/Predis", "hiredis": "/usr/include/hiredis"}
    return shutil.which((library.build or library.command)[0]) and Path(headers.get(library.name, "/")).exists()


def main(libraries):
    names = [library.name for library in libraries]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: those installed of {', '.join(names)}")
    parser.add_argument("--mode", choices=["lww", "strong"], help="default: both")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in names]:
        parser.error(f"unknown library: {', '.join(unknown)}")
    chosen = [it for it in libraries if (it.name in options.names if options.names else is_installed(it))]
    if absent := [it.name for it in libraries if it not in chosen and not options.names]:
        skipped(f"not installed, so not checked: {', '.join(absent)}")
    TARGET.mkdir(parents=True, exist_ok=True)
    for library in chosen:
        if library.build:
            subprocess.run(library.build, check=True)
    for mode in [options.mode] if options.mode else ["lww", "strong"]:
        for sentinel_auth in sorted({library.sentinel_auth for library in chosen}):
            check(mode, sentinel_auth, [library for library in chosen if library.sentinel_auth == sentinel_auth])
    print(passed())


if __name__ == "__main__":
    main(LIBRARIES)
