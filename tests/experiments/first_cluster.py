"""Follows the Operations guide from the release archive: installs three hosts, changes the password and the certificates
under load, loses every data directory, and restores a scheduled backup. Needs root, iproute2 and redis-py.

The hosts are those of hosts.py. Their nodes run under the unit's system call filter.
"""

import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import netns
from hosts import Hosts
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from checked import passed, same

from cluster import eventually

COMMANDS_MAX = 10
LAUNCHER = f"env TRELLIS_BACKUP_EVERY=5s {sys.executable} {ROOT}/tests/clients/confined.py"


class Lab(Hosts):
    def __init__(self, network, folder):
        subprocess.run([ROOT / ".ci" / "release", folder], check=True)
        super().__init__(network, folder, LAUNCHER)

    def guide(self, heading):
        """The commands under a heading, for these hosts."""
        text = (ROOT / "docs/guides/OPERATIONS.md").read_text().split(f"# {heading}\n")[1].split("\n##")[0]
        return re.findall(r"```bash\n(.*?)```", self.with_addresses(text), re.DOTALL)

    def status(self, host):
        login = "--tls-ca cluster/ca.pem --password-file cluster/password"
        return json.loads(self.shell(f"trellis-cli {host}:5000 {login} --json status 2>/dev/null", False) or "{}")

    def wait_until_whole(self):
        eventually(lambda: all(self.status(host).get("safe_to_stop") for host in self.hosts), "a whole cluster", 90, 1)

    def client(self):
        """Connects through Sentinel with the current password. It never repeats a request."""
        password = (self.folder / "cluster/password").read_text().strip()
        options = {"ssl": True, "ssl_ca_certs": self.folder / "cluster/ca.pem", "password": password}
        options |= {"socket_timeout": 5, "retry": Retry(NoBackoff(), 0)}
        sentinels = [(host, 26379) for host in self.hosts]
        return Sentinel(sentinels, sentinel_kwargs=options, **options).master_for("mymaster")

    def kill_nodes(self):
        for host in self.hosts:
            if pid := self.shell(f"ssh root@{host} 'cat /var/lib/node.pid && rm /var/lib/node.pid'", False):
                os.kill(int(pid), signal.SIGKILL)

    def close(self):
        self.kill_nodes()
        for holder in self.holders:
            holder.kill()


class Load(threading.Thread):
    """Increments a counter, on a new connection every 20 requests."""

    def __init__(self, client):
        super().__init__(daemon=True)
        self.client, self.is_running, self.done, self.errors = client, True, 0, []
        self.start()

    def run(self):
        while self.is_running:
            client = self.client
            try:
                for _ in range(20):
                    client.incr("counter")
                    self.done += 1
                client.connection_pool.disconnect()
            except Exception as error:  # noqa: BLE001 - any failure is a result
                self.errors.append(error)
                time.sleep(0.1)


def printed_commands(output):
    return [line.strip() for line in output.splitlines() if line.startswith("  ")]


def install(lab):
    first = lab.guide("A first cluster")[0]
    commands = printed_commands(lab.shell(first))
    lab.environment["PATH"] = f"{next(lab.folder.glob('trellis-*/bin'))}:{lab.environment['PATH']}"
    count = len(first.splitlines()) + len(commands)
    same(count <= COMMANDS_MAX, True, f"{count} commands")
    lab.shell("\n".join(commands[:-1]))
    lab.wait_until_whole()
    print(f"{count} commands\n{lab.shell(commands[-1])}")


def rotate(lab):
    def certificates():
        return {ssl.get_server_certificate((host, 5000)) for host in lab.hosts}

    load, old = Load(lab.client()), lab.client()
    begin, end = lab.guide("A new password")
    lab.shell(begin)
    same(all(map(lab.status, lab.hosts)), True, "the new password works")
    same(old.ping(), True, "the old password during the rotation")
    load.client, done = lab.client(), load.done
    eventually(lambda: load.done > done + 40, "the clients use the new password")
    lab.shell(end)
    before = certificates()
    lab.shell("\n".join(printed_commands(lab.shell(lab.guide("New certificates")[0]))))
    eventually(lambda: not certificates() & before, "the new certificates are served", 10, 0.5)
    time.sleep(5)
    load.is_running = False
    load.join()
    print(f"{load.done} requests during the rotation, {len(load.errors)} failed")
    same((load.errors, int(lab.client().get("counter"))), ([], load.done), "the errors and the counter")
    return load.done


def lose_and_restore(lab, count):
    now_ms = time.time() * 1000
    eventually(lambda: lab.status(lab.hosts[0])["last_backup"]["time"] > now_ms, "a scheduled backup", 30, 1)
    backup = lab.status(lab.hosts[0])["last_backup"]
    lab.kill_nodes()
    for host in lab.hosts:
        lab.shell(f"ssh root@{host} 'rm -r /var/lib/trellis && systemctl start trellis'")
    lab.wait_until_whole()
    same(lab.client().get("counter"), None, "the counter in the new cluster")
    restore = lab.guide("Scheduled backups")[0].replace(lab.hosts[0], backup["node"][5:].replace("-", "."))
    print(lab.shell(re.sub(r"/var/lib/trellis-backups/trellis-\w+", backup["path"], restore)))
    same(int(lab.client().get("counter")), count, "the restored counter")


def main():
    network = netns.inside(3)
    folder = Path(tempfile.mkdtemp(prefix="trellis-"))
    lab = Lab(network, folder)
    try:
        install(lab)
        lose_and_restore(lab, rotate(lab))
    except BaseException:
        print(lab.logs())
        raise
    finally:
        lab.close()
        shutil.rmtree(folder)
    print(passed())


main()
