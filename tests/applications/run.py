"""Runs applications built on common libraries against Trellis (TRELLIS_BIN), by default on three default nodes.

Each application is a program that finds three ports in REDIS_PORTS or MEMCACHED_PORTS, spreads its clients over them,
and fails if its result is wrong. `.ci/full` installs the libraries; NODE_PATH locates those for Node.js.
"""

import argparse
import contextlib
import itertools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from support import background, cluster, free_port, skipped, strong_cluster, strong_mode

APPLICATIONS = {
    "redis-py-lock": [sys.executable, "redis_py_lock.py"],
    "redis-py-cache": [sys.executable, "redis_py_cache.py"],
    "consumer-group": [sys.executable, "consumer_group.py"],
    "django-redis": [sys.executable, "django_cache.py"],
    "flask-limiter-fixed": [sys.executable, "flask_limits.py", "fixed-window"],
    "flask-limiter-moving": [sys.executable, "flask_limits.py", "moving-window"],
    "huey": [sys.executable, "huey_tasks.py"],
    "rate-limiter-flexible": ["node", "node_libraries.mjs", "limiter"],
    "redlock": ["node", "node_libraries.mjs", "lock"],
    "sidekiq": ["ruby", "sidekiq_jobs.rb"],
    "dalli": ["ruby", "dalli_cache.rb"],
    "php-redis": [sys.executable, "php_sessions.py", "redis"],
    "php-memcached": [sys.executable, "php_sessions.py", "memcached"],
    "redis-exporter": [sys.executable, "exporter_metrics.py"],
    "bullmq": ["node", "bullmq_jobs.mjs"],
    "celery": [sys.executable, "celery_tasks.py"],
    "rq": [sys.executable, "rq_jobs.py"],
    "dramatiq": [sys.executable, "dramatiq_actors.py"],
    "django-channels": [sys.executable, "django_channels.py"],
}
# Each of these gets its own cluster, where --strong creates a keyspace for the prefix. The others share one cluster.
STRONG_PREFIXES = {"bullmq": "bull:", "celery": "", "rq": "rq:", "dramatiq": "dramatiq", "django-channels": "asgi"}
APPLICATION_SECONDS_MAX = 120


@contextlib.contextmanager
def trellis_servers(prefix, options):
    flags = ["--memcached-port", "0", *(["--threads", options.threads] if options.threads else [])]
    with contextlib.ExitStack() as stack:
        if options.strong_mode:
            nodes = stack.enter_context(strong_mode(*flags)).leader_first()
        elif options.strong and prefix is not None:
            nodes = stack.enter_context(strong_cluster(*flags, prefix=prefix)).nodes
        else:
            nodes = stack.enter_context(cluster(1 if options.one_node else 3, *flags))
        only = {"leader": 0, "follower": 1}.get(options.strong_mode, 0 if options.one_node else None)
        entries = nodes if only is None else [nodes[only]] * 3
        yield [node.port for node in entries], [node.memcached for node in entries]
        for node in nodes:
            assert node.alive(), f"a node stopped:\n{node.log_tail()}"


@contextlib.contextmanager
def reference_servers():
    redis_port = free_port()
    memcached_port = free_port([redis_port])
    redis = [os.environ.get("REDIS_SERVER", "redis-server"), "--bind", "127.0.0.1", "--port", redis_port, "--save", ""]
    memcached = ["memcached", "-u", "nobody", "-l", "127.0.0.1", "-p", memcached_port]
    with background(*redis, "--loglevel", "warning", port=redis_port), background(*memcached, port=memcached_port):
        yield [redis_port] * 3, [memcached_port] * 3


def run(name):
    """Returns whether the application passed, and prints its output if it did not."""
    start = time.monotonic()
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(
            APPLICATIONS[name], cwd=Path(__file__).parent, stdout=log, stderr=log, start_new_session=True
        )
        try:
            result = "failed" if process.wait(APPLICATION_SECONDS_MAX) else "passed"
        except subprocess.TimeoutExpired:
            result = "timed out"
        finally:
            # The process group includes the application's workers.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        print(f"{name:24}{time.monotonic() - start:6.1f} s  {result}", flush=True)
        if result != "passed":
            log.seek(0)
            shutil.copyfileobj(log, sys.stdout)
    return result == "passed"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: {', '.join(APPLICATIONS)}")
    target = parser.add_mutually_exclusive_group()
    target.add_argument("--reference", action="store_true", help="use Redis (REDIS_SERVER) and memcached instead")
    target.add_argument("--one-node", action="store_true", help="use one node instead of three")
    target.add_argument("--strong", action="store_true", help=f"use strong keyspaces for {', '.join(STRONG_PREFIXES)}")
    target.add_argument("--strong-mode", choices=["leader", "follower", "all"], help="use strong mode through these")
    parser.add_argument("--threads", help="data threads per node")
    parser.add_argument("--skip", action="append", default=[], choices=APPLICATIONS, metavar="NAME", help="leave out")
    options = parser.parse_args()
    if unknown := [name for name in options.names if name not in APPLICATIONS]:
        parser.error(f"unknown application: {', '.join(unknown)}")
    selected = [name for name in options.names or APPLICATIONS if name not in options.skip]
    if not selected:
        parser.error("no application is selected")
    for name in options.skip:
        skipped(f"{name} is left out")

    failed = []
    for prefix, names in itertools.groupby(selected, STRONG_PREFIXES.get):
        servers = reference_servers() if options.reference else trellis_servers(prefix, options)
        with servers as (redis_ports, memcached_ports):
            os.environ["REDIS_PORTS"] = " ".join(map(str, redis_ports))
            os.environ["MEMCACHED_PORTS"] = " ".join(map(str, memcached_ports))
            failed += [name for name in names if not run(name)]
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")
    print(f"{len(selected)} checks passed")


if __name__ == "__main__":
    main()
