"""Follows the Operations guide from the release archive: installs three hosts, changes the password and the certificates
under load, loses every data directory, and restores a scheduled backup. Needs root, iproute2 and redis-py.

Each host is a network namespace with its own /etc, /usr/local/bin and /var/lib. This script stands in for `ssh`, `scp`
and `systemctl`: it runs the unit's command as the unit's user, under its system call filter.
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
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from checked import passed, same

from cluster import eventually

COMMANDS_MAX = 10
TOOLS = {
    "ssh": """host=${1#root@}; shift
exec nsenter -t "$(cat "$LAB/$host.pid")" -m -n sh -c "cd $LAB/home-$host && $*"
""",
    "scp": """for target; do :; done
host=${target%%:*}; path=${target#*:}
for file; do
    case $file in -r | "$target") ;; *) ssh "$host" "cp -r $(realpath "$file") ${path:-.}" || exit ;; esac
done
""",
    "systemctl": f"""unit=/etc/systemd/system/trellis.service
case $1 in enable | start)
    for dir in $(sed -n 's/^StateDirectory=//p' $unit); do install -d -m 700 -o trellis "/var/lib/$dir"; done
    cd /
    TRELLIS_BACKUP_EVERY=5s {sys.executable} {ROOT}/tests/clients/confined.py setpriv --reuid trellis --regid trellis \\
        --clear-groups $(sed -n 's/^ExecStart=//p' $unit) >>/var/lib/node.log 2>&1 </dev/null &
    echo $! >/var/lib/node.pid
esac
""",
}
HOST = """mount --bind {lab}/etc-{host} /etc && mount -t tmpfs -o mode=755 none /usr/local/bin &&
mount -t tmpfs -o mode=755 none /var/lib && echo $$ >{lab}/{host}.pid && exec sleep infinity"""


class Lab:
    def __init__(self, network, folder):
        self.folder, self.hosts, self.holders = folder, [network.address(n) for n in range(3)], []
        subprocess.run([ROOT / ".ci" / "release", folder], check=True)
        (folder / "tools").mkdir()
        for name, text in TOOLS.items():
            (folder / "tools" / name).write_text(f"#!/bin/sh\n{text}")
            (folder / "tools" / name).chmod(0o755)
        self.environment = {"PATH": f"{folder}/tools:/usr/local/bin:/usr/sbin:/usr/bin:/bin", "LAB": str(folder)}
        for n, host in enumerate(self.hosts):
            subprocess.run(["cp", "-a", "/etc", folder / f"etc-{host}"], check=True)
            (folder / f"home-{host}").mkdir()
            mounts = ["unshare", "--mount", "sh", "-c", HOST.format(lab=folder, host=host)]
            self.holders.append(subprocess.Popen(network.command(n, mounts)))
            eventually((folder / f"{host}.pid").exists, f"{host} is up")

    def shell(self, script, check=True):
        options = {"cwd": self.folder, "env": self.environment, "text": True, "stdout": subprocess.PIPE}
        return subprocess.run(["bash", "-ec", script], check=check, **options).stdout

    def guide(self, heading):
        """The commands under a heading, for these hosts."""
        text = (ROOT / "docs/guides/OPERATIONS.md").read_text().split(f"# {heading}\n")[1].split("\n##")[0]
        text = re.sub(r"10\.0\.0\.([123])", lambda match: self.hosts[int(match[1]) - 1], text)
        return re.findall(r"```bash\n(.*?)```", text, re.DOTALL)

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
    eventually(lambda: all(map(lab.status, lab.hosts)), "the new password works", 10, 0.5)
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
        print(*(lab.shell(f"ssh root@{host} tail -20 /var/lib/node.log", False) for host in lab.hosts))
        raise
    finally:
        lab.close()
        shutil.rmtree(folder)
    print(passed())


main()
