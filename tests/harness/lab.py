"""Linux hosts in network namespaces, each with its own disk, and an operator's shell. Needs root and iproute2."""

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

from experiments.hosts import Hosts
from experiments.netns import Network, ip

CONFINED = Path(__file__).parents[1] / "clients" / "confined.py"


class Lab:
    def __init__(self, network, folder):
        self.folder = folder

        # The nodes run under the unit's system call filter, where that can be loaded.
        can_confine = (
            subprocess.run([sys.executable, CONFINED, "true"], capture_output=True, check=False).returncode == 0
        )
        self.machines = Hosts(network, folder, f"{sys.executable} {CONFINED}" if can_confine else "")
        self.hosts = self.machines.hosts
        self.unused_hosts = list(self.hosts)
        # The test runs on the router, and this is one of its addresses.
        self.own_address = self.hosts[0].removesuffix(".2") + ".1"

        for host in self.hosts:
            self.disk(host).mkdir(mode=0o755)
            self.shell(f"ssh root@{host} mount --bind {self.disk(host)} /var/lib")

    def disk(self, host):
        """The host's /var/lib."""
        return self.folder / f"disk-{host}"

    def logs(self):
        return sorted(self.folder.glob("disk-*/node.log"))

    def new_host(self):
        return self.unused_hosts.pop(0)

    def shell(self, script):
        """Returns the output. If a command fails, raises `AssertionError` with it."""
        process = subprocess.run(
            ["bash", "-ec", script],
            cwd=self.folder,
            env=self.machines.environment,
            text=True,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            check=False,
        )

        assert process.returncode == 0, f"exit code {process.returncode}: {process.stdout[-1000:].strip()}"
        return process.stdout

    @contextlib.contextmanager
    def slow_links(self, megabits):
        """Limits the rate at which each host receives from the others. The test's own traffic has no limit."""
        devices = [f"n{number}" for number in range(len(self.hosts))]
        for device in devices:
            self.shell(f"""
                tc qdisc add dev {device} root handle 1: htb
                tc class add dev {device} parent 1: classid 1:1 htb rate {megabits}mbit burst 128k cburst 128k quantum 60000
                tc qdisc add dev {device} parent 1:1 bfifo limit 256k
                for host in {" ".join(self.hosts)}; do
                    tc filter add dev {device} parent 1: protocol ip u32 match ip src $host flowid 1:1
                done
            """)
        try:
            yield
        finally:
            for device in devices:
                self.shell(f"tc qdisc del dev {device} root")


@contextlib.contextmanager
def _inside(namespace):
    """Moves this thread into a network namespace. The threads and processes that it starts are there too."""

    def enter(file):
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), 0):
            raise OSError(ctypes.get_errno(), f"cannot enter {file.name}")

    with open("/proc/thread-self/ns/net") as original, open(f"/run/netns/{namespace}") as target:
        enter(target)
        try:
            yield
        finally:
            enter(original)


def _kill_processes(network):
    for number in [None, *range(network.size)]:
        pids = ip("netns", "pids", network.space(number), check=False).stdout.split()
        for pid in set(map(int, pids)) - {os.getpid()}:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@contextlib.contextmanager
def open_lab(folder, size):
    """Yields a lab, from which nothing else can be reached. Afterwards, only the nodes' logs remain in `folder`."""
    network = Network(f"trellis-{os.getpid()}", size)
    files = folder / "lab"
    files.mkdir()
    try:
        network.make()
        with _inside(network.space()):
            yield Lab(network, files)
    finally:
        _kill_processes(network)
        network.unmake()

        for log in files.glob("disk-*/node.log"):
            log.rename(folder / f"{log.parent.name.removeprefix('disk-')}.log")
        shutil.rmtree(files, ignore_errors=True)
