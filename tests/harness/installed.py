"""A cluster from `trellis init`, with TLS, a password and Sentinel, which is operated by the commands of the guides."""

import os
import re
import shlex
import signal
from pathlib import Path

from harness import guides
from harness.cluster import Cluster, Login, Node
from harness.waiting import wait_until


class InstalledNode(Node):
    def __init__(self, lab, host, login):
        super().__init__("node-" + host.replace(".", "-"), host, login)
        self.lab = lab

    def start(self):
        self.lab.shell(f"ssh root@{self.host} systemctl start trellis")

    def stop(self):
        self.lab.shell(f"ssh root@{self.host} systemctl stop trellis")

    def kill(self):
        os.kill(self._pid(), signal.SIGKILL)
        self.wait_for_exit()

    def wait_for_exit(self):
        wait_until(lambda: self.take_peak_memory() == 0, f"{self.id} has exited")

    def log(self):
        file = self.lab.disk(self.host) / "node.log"
        return file.read_text(errors="replace") if file.exists() else ""

    def take_peak_memory(self):
        """The most resident bytes since the last call, or 0 if the node is not running."""
        try:
            process = Path(f"/proc/{self._pid()}")
            peak = re.search(r"VmHWM:\s*(\d+)", (process / "status").read_text())
            # See proc_pid_clear_refs(5).
            (process / "clear_refs").write_text("5")
        except (OSError, ValueError):
            return 0
        return int(peak[1]) * 1024 if peak else 0

    def _pid(self):
        return int((self.lab.disk(self.host) / "node.pid").read_text())


class InstalledCluster(Cluster):
    """Three nodes on new hosts. `programs` is the folder of the operator's release. `settings` are lines of TOML."""

    def __init__(self, lab, name, mode, programs, max_memory, settings=()):
        self.lab = lab
        self.programs = programs
        self.folder = lab.folder / name
        self.folder.mkdir()

        hosts = [lab.new_host() for _ in range(3)]
        _, installation = guides.commands("OPERATIONS", "A first cluster", hosts)
        self.cli_function = re.search(r"^cli\(\).*", installation, re.MULTILINE)[0]

        init = f"trellis init cluster {' '.join(hosts)}"
        self.shell(f"{init} --mode {mode} --max-memory {max_memory} --sentinel")
        files = self.folder / "cluster"
        with open(files / "cluster.toml", "a") as file:
            print(f'cluster-name = "{name}"', *settings, sep="\n", file=file)
        self.shell(f"{init} --update")

        super().__init__(mode, Login(files / "ca.pem", (files / "password").read_text().strip()))
        self.nodes = [InstalledNode(lab, host, self.login) for host in hosts]

    def install(self):
        _, installation = guides.commands("OPERATIONS", "A first cluster", [node.host for node in self.nodes])
        self.shell(installation)
        self.settle()

    def new_node(self):
        """Lists a node on a new host. The caller installs it."""
        node = InstalledNode(self.lab, self.lab.new_host(), self.login)
        self.nodes.append(node)
        return node

    def shell(self, script):
        """Runs commands on the operator's machine, where the guides' function `cli` is defined."""
        folder = shlex.quote(str(self.folder))
        programs = shlex.quote(str(self.programs))
        return self.lab.shell(f"cd {folder}\nPATH={programs}:$PATH\n{self.cli_function}\n{script}")

    def follow(self, page, heading, nodes=None):
        """Runs a section of a guide. Its addresses stand for `nodes` in order, and its loops cover all of them."""
        hosts = [node.host for node in nodes or self.nodes]
        script = "".join(guides.commands(page, heading, hosts))
        script = re.sub(r"for host in [\d. ]+;", f"for host in {' '.join(hosts)};", script)
        return self.shell(script)
