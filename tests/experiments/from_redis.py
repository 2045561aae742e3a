"""Follows "Replace Redis with Sentinel" on the hosts of hosts.py, while Celery and BullMQ have jobs waiting.

The source is a primary, two replicas and three Sentinels on the fourth host, with a password, two users and a master
name. The applications change only their Sentinels' addresses. It then repeats the move with clients that have only
TLS 1.2. Needs root, iproute2, redis-server, Celery and, through NODE_PATH, BullMQ.
"""

import contextlib
import json
import os
import re
import signal
import subprocess
import tempfile
from pathlib import Path

import netns
import stage
from hosts import Hosts
from queue_failover import LIBRARIES, Clients
from redis import Redis, RedisError

from cluster import eventually

GUIDE = Path(__file__).resolve().parents[2] / "docs/guides/REPLACE-REDIS.md"
COMMANDS_MAX, JOBS = 12, 600
SERVER = """port {port}
bind 0.0.0.0
dir /var/lib
dbfilename {port}.rdb
requirepass old-secret
masterauth old-secret
user celery on >celery-secret ~* &* +@all -@admin
user bullmq on >bullmq-secret ~* &* +@all -@admin
maxmemory 256mb
"""
SENTINEL = "port {port}\nsentinel monitor queues {host} 6379 2\nsentinel auth-pass queues old-secret\n"


def start_redis(lab, host):
    files = {"redis.conf": SERVER.format(port=6379), "sentinel.conf": SENTINEL.format(port=26379, host=host)}
    files |= {f"redis-{n}.conf": f"{SERVER.format(port=n)}replicaof {host} 6379\n" for n in (6380, 6381)}
    files |= {f"sentinel-{n}.conf": SENTINEL.format(port=n, host=host) for n in (26380, 26381)}
    folder = lab.folder / f"etc-{host}" / "redis"
    folder.mkdir(exist_ok=True)
    for name, text in files.items():
        (folder / name).write_text(text)
        role = "--sentinel" if name.startswith("sentinel") else ""
        lab.shell(f"ssh root@{host} redis-server /etc/redis/{name} {role} --daemonize yes")

    def has_met():
        with contextlib.suppress(RedisError):
            return Redis(host, 26379).info("sentinel")["master0"]["sentinels"] == 3
        return False

    eventually(has_met, "the Sentinels meet", 30, 0.2)


def stop_all(lab, network):
    for n in range(network.size):
        for pid in subprocess.check_output(["ip", "netns", "pids", network.space(n)], text=True).split():
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
    for holder in lab.holders:
        holder.wait()


def start_applications(stack, sentinels, tls_ca=None):
    applications = {}
    for name, (program, _) in LIBRARIES.items():
        os.environ["QUEUE_LOGIN"] = json.dumps({"username": name, "password": f"{name}-secret", "tls_ca": tls_ca})
        applications[name] = Clients(stack, program, sentinels)
    return applications


def submit(applications, jobs):
    for clients in applications.values():
        count = clients.count("acknowledged")
        clients.submit(jobs)
        clients.wait_for(count + len(jobs), "acknowledged")


def move(network, uses_tls):
    with contextlib.ExitStack() as stack:
        lab = Hosts(network, Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-"))))
        stack.callback(stop_all, lab, network)
        lab.environment["PATH"] = f"{Path(options.bin).resolve().parent}:{lab.environment['PATH']}"
        *nodes, old = lab.hosts
        install, migrate = re.findall(r"```bash\n(.*?)```", lab.with_addresses(GUIDE.read_text()), re.DOTALL)
        start_redis(lab, old)
        lab.shell(install.replace("--insecure", "--tls-min-version 1.2") if uses_tls else install)
        # The loop has two commands for each host, and the programs take two more to unpack.
        count = len(install.splitlines()) - 4 + 2 * len(nodes) + 1 + 2
        stage.say("commands", count, f"at most {COMMANDS_MAX}", count <= COMMANDS_MAX)

        with contextlib.ExitStack() as running:
            before = start_applications(running, [f"{old}:{port}" for port in (26379, 26380, 26381)])
            submit(before, range(JOBS))
            streams = {"cwd": lab.folder, "env": lab.environment, "stderr": subprocess.PIPE, "text": True}
            following = subprocess.Popen(["bash", "-c", f"exec {migrate}"], **streams)
            assert any("following" in line for line in following.stderr), "migrate has ended"
            for clients in before.values():
                clients.drain(8)
                clients.stop_workers()
            submit(before, range(JOBS, 2 * JOBS))
        following.send_signal(signal.SIGINT)
        output = following.stderr.read()
        assert following.wait() == 0, output

        tls_ca = str(lab.folder / "cluster/ca.pem") if uses_tls else None
        after = start_applications(stack, [f"{node}:26379" for node in nodes], tls_ca)
        submit(after, range(2 * JOBS, 3 * JOBS))
        for name, clients in after.items():
            clients.events["ran"].update(before[name].events["ran"])
            clients.events["acknowledged"].update(before[name].events["acknowledged"])
            clients.drain(8)
            lost = len(clients.events["acknowledged"] - clients.events["ran"])
            stage.say(f"{name}, {'TLS 1.2' if uses_tls else 'plain text'}: lost of {3 * JOBS} jobs", lost, 0, not lost)


options = stage.parsed(stage.arguments(__doc__))
hosts_network = netns.inside(4)
for tls in (False, True):
    stage.part(move, hosts_network, tls)
stage.finish()
