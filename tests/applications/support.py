"""Server addresses, assertions and child processes for the runner and the Python applications."""

import contextlib
import os
import socket
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "clients"))

from checked import passed, same, skipped
from strong_cluster import strong_cluster, strong_mode

from cluster import Node, cluster, eventually, free_port, met

__all__ = [
    "Node",
    "addresses",
    "background",
    "cluster",
    "eventually",
    "free_port",
    "in_parallel",
    "is_listening",
    "met",
    "passed",
    "redis_urls",
    "same",
    "skipped",
    "strong_cluster",
    "strong_mode",
]


def addresses(protocol):
    return [f"127.0.0.1:{port}" for port in os.environ[f"{protocol.upper()}_PORTS"].split()]


def redis_urls():
    return [f"redis://{address}" for address in addresses("redis")]


def in_parallel(function, items):
    with ThreadPoolExecutor(len(items)) as pool:
        return list(pool.map(function, items))


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextlib.contextmanager
def background(*arguments, port=None):
    """Runs a program for the duration of the block, which starts once the program listens on `port`."""
    with subprocess.Popen([str(argument) for argument in arguments]) as process:
        try:
            if port:
                eventually(lambda: is_listening(port), f"{arguments[0]} listens", 30)
            yield
        finally:
            process.kill()
