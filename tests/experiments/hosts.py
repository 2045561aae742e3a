"""Linux hosts for the guides' `bash` examples, on one machine. Needs root and iproute2.

Each host is a network namespace with its own /etc, /usr/local/bin and /var/lib. Scripts stand in for `ssh`, `scp` and
`systemctl`, which runs the unit's command as the unit's user.
"""

import re
import subprocess
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "clients"))

from cluster import eventually

TOOLS = {
    "ssh": """host=${1#root@}; shift
PATH=$LAB/tools:/usr/local/bin:/usr/sbin:/usr/bin:/bin
exec nsenter -t "$(cat "$LAB/$host.pid")" -m -n sh -c "cd $LAB/home-$host && $*"
""",
    "scp": """for target; do :; done
host=${target%%:*}; path=${target#*:}
for file; do
    case $file in
    -r | "$target") ;;
    root@*) ssh "${file%%:*}" "cp -r ${file#*:} $(realpath "$target")" || exit ;;
    *) ssh "$host" "cp -r $(realpath "$file") ${path:-.}" || exit ;;
    esac
done
""",
    # The node inherits the lock, and so holds it until it has exited.
    "systemctl": """unit=/etc/systemd/system/trellis.service
[ -e $unit ] || exit 5
exec 9>/var/lib/node.lock
case $1 in
daemon-reload | disable | enable | start) ;;
stop | restart) flock -n 9 || kill "$(cat /var/lib/node.pid)" ;;
*) echo "systemctl: no stand-in for $1" >&2; exit 1 ;;
esac
case $1 in enable | start | stop | restart) flock -w 15 9 || exit ;; esac
case $1 in enable | start | restart)
    for dir in $(sed -n 's/^StateDirectory=//p' $unit); do install -d -m 700 -o trellis "/var/lib/$dir"; done
    cd /
    $LAUNCHER setpriv --reuid trellis --regid trellis --clear-groups $(sed -n 's/^ExecStart=//p' $unit) \\
        >>/var/lib/node.log 2>&1 </dev/null &
    echo $! >/var/lib/node.pid
esac
""",
}
HOST = """mount --bind {lab}/etc-{host} /etc && mount -t tmpfs -o mode=755 none /usr/local/bin &&
mount -t tmpfs -o mode=755 none /var/lib && echo $$ >{lab}/{host}.pid && exec sleep infinity"""


def with_addresses(text, hosts):
    """Replaces the guides' addresses, from 10.0.0.1, with those of these hosts. Node IDs have them with dashes."""
    return re.sub(r"\b10([.-])0[.-]0[.-]([1-9])\b", lambda match: hosts[int(match[2]) - 1].replace(".", match[1]), text)


class Hosts:
    """One host for each namespace of `network`. `launcher` is a command that the unit's command is passed to."""

    def __init__(self, network, folder, launcher=""):
        self.folder, self.hosts, self.holders = folder, [network.address(n) for n in range(network.size)], []
        (folder / "tools").mkdir(exist_ok=True)
        for name, text in TOOLS.items():
            (folder / "tools" / name).write_text(f"#!/bin/sh\n{text}")
            (folder / "tools" / name).chmod(0o755)
        path = f"{folder}/tools:/usr/local/bin:/usr/sbin:/usr/bin:/bin"
        self.environment = {"PATH": path, "LAB": str(folder), "LAUNCHER": launcher}
        for n, host in enumerate(self.hosts):
            subprocess.run(["cp", "-a", "/etc", folder / f"etc-{host}"], check=True)
            (folder / f"home-{host}").mkdir()
            mounts = ["unshare", "--mount", "sh", "-c", HOST.format(lab=folder, host=host)]
            self.holders.append(subprocess.Popen(network.command(n, mounts)))
            eventually((folder / f"{host}.pid").exists, f"{host} is up")

    def with_addresses(self, text):
        return with_addresses(text, self.hosts)

    def shell(self, script, check=True):
        options = {"cwd": self.folder, "env": self.environment, "text": True, "stdout": subprocess.PIPE}
        return subprocess.run(["bash", "-ec", script], check=check, **options).stdout

    def logs(self):
        return "\n".join(self.shell(f"ssh root@{host} tail -20 /var/lib/node.log", False) for host in self.hosts)
