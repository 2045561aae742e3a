"""Counts the errors that default redis-py and ioredis see while their server restarts after SIGTERM.

Trellis, alone and as a cluster member, must cause no more errors than redis-server, or none if that is not installed.
ioredis runs if IOREDIS names a directory that has it in `node_modules`.
"""

import json
import shutil
import subprocess
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
from checked import passed, same, skipped
from workload_ioredis import available

from cluster import Process, cluster, eventually, free_port


def run_redis_py(port, done):
    errors = []
    with redis.Redis("127.0.0.1", port) as client:
        while not done.wait(0.002):
            try:
                client.incr("redis-py")
            except redis.RedisError as error:
                errors.append(str(error))
    return errors


def run_ioredis(port, done):
    command = ["node", Path(__file__).with_name("stock_clients.mjs"), "restart", str(port)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        done.wait()
        return json.loads(process.communicate()[0])


CLIENTS = {"redis-py": run_redis_py} | ({"ioredis": run_ioredis} if available() else {})


def wait_for_progress(port):
    """Waits until each client has incremented its counter 50 more times."""
    with redis.Redis("127.0.0.1", port) as observer:
        start = {name: int(observer.get(name) or 0) for name in CLIENTS}
        eventually(lambda: all(int(observer.get(name) or 0) >= start[name] + 50 for name in CLIENTS), "progress", 30)


def count_errors(label, port, servers, start):
    """Replaces the last of `servers` by `start()` under load, and returns the number of errors of each client."""
    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        runs = {name: pool.submit(run, port, done) for name, run in CLIENTS.items()}
        try:
            wait_for_progress(port)
            same(servers[-1].stop(), 0, f"exit code of {label}")
            servers[-1] = start()
            wait_for_progress(port)
        finally:
            done.set()
    for name, run in runs.items():
        print(f"{label}, {name}: {len(run.result())} errors", *set(run.result()), sep="; ")
    return {name: len(run.result()) for name, run in runs.items()}


def redis_errors():
    if not shutil.which("redis-server"):
        skipped("redis-server is not installed: expecting no errors")
        return dict.fromkeys(CLIENTS, 0)
    port = free_port()
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with tempfile.TemporaryDirectory() as folder:

        def start():
            return Process(command, Path(folder) / "log", cwd=folder, stdout=subprocess.DEVNULL)

        servers = [start()]
        try:
            return count_errors("redis-server", port, servers, start)
        finally:
            servers[0].kill()


def trellis_errors(size, level):
    with cluster(size, "--consistency", level, ports=True, named=True) as nodes:
        node = nodes[-1]
        return count_errors(f"Trellis, {size} node(s) at {level}", node.port, nodes, lambda: node.again(node.seeds))


def main():
    if not available():
        skipped("ioredis is not checked: node or IOREDIS is missing")
    allowed = redis_errors()
    for size, level in ((1, "one"), (3, "one"), (3, "quorum")):
        for name, count in trellis_errors(size, level).items():
            same(count <= allowed[name], True, f"{name} sees no more errors than with Redis")
    print(passed())


if __name__ == "__main__":
    main()
