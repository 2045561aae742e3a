"""Installs a library's own test suite from its source package on PyPI, and runs it against a server.

The tests are unchanged, and their clients connect to one node. Tests and servers run in a network namespace with only
loopback. The packages and the logs are in `suites` under the target directory.
"""

import contextlib
import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

from support import Node, background, cluster, eventually, free_port, met, strong_mode

HERE = Path(__file__).resolve().parent
HOOKS = HERE / "suite_hooks"
HOME = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parents[1] / "target")).resolve() / "suites"
REDIS_SERVER = os.environ.get("REDIS_SERVER", "redis-server")
TEST_SECONDS_MAX = 90
# The number of nodes and their options.
TRELLIS_TARGETS = {"one-node": (1, "--threads", "4"), "three-nodes": (3,)}
# Three nodes in strong mode. The clients' node is at this position after the leader.
STRONG_TARGETS = {"strong-leader": 0, "strong-follower": 1}


@dataclass
class Suite:
    name: str
    package: str
    version: str
    dependencies: tuple
    # Options and paths for pytest.
    arguments: tuple
    # Prefixes of the IDs of tests that are not run.
    excluded: tuple = ()
    environment: dict = field(default_factory=dict)
    # Directories of the source package from which the tests import.
    import_paths: tuple = ()

    @property
    def folder(self):
        """Each package has its own environment, because they need different versions of redis-py."""
        return HOME / self.package

    @property
    def programs(self):
        return self.folder / "venv" / "bin"

    @property
    def source(self):
        return self.folder / f"{self.package.replace('-', '_')}-{self.version}"


def install(suite):
    package = f"{suite.package}=={suite.version}"
    requirements = [package, *suite.dependencies]
    installed = suite.folder / "installed.txt"
    if installed.exists() and installed.read_text().split() == requirements:
        return

    shutil.rmtree(suite.folder, ignore_errors=True)
    subprocess.run([sys.executable, "-m", "venv", suite.programs.parent], check=True)
    pip = [suite.programs / "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", *requirements], check=True)

    download = ["download", "--no-deps", "--no-binary", suite.package, "--dest", suite.folder, package]
    subprocess.run([*pip, *download], check=True)
    with tarfile.open(f"{suite.source}.tar.gz") as archive:
        archive.extractall(suite.folder, filter="data")

    # For a package without settings of its own, pytest would search upwards and find those of this project.
    (suite.folder / "pytest.ini").write_text("[pytest]\n")
    installed.write_text("\n".join(requirements))


def install_and_isolate(suites):
    """Installs the suites, and restarts this program in a new network namespace. Returns only in that namespace."""
    if os.environ.get("SUITE_ISOLATED_PID") == str(os.getpid()):
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
        # Unwinding stops the servers and pytest.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
        return

    HOME.mkdir(parents=True, exist_ok=True)
    with (HOME / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        for suite in suites:
            install(suite)

    os.environ["SUITE_ISOLATED_PID"] = str(os.getpid())
    privileges = [] if os.geteuid() == 0 else ["--map-root-user"]
    os.execvp("unshare", ["unshare", "--net", *privileges, sys.executable, *sys.argv])


@contextlib.contextmanager
def server(target, unix_socket):
    """Yields the TCP port of the server that also listens on `unix_socket`."""
    if target == "redis":
        port = free_port()
        settings = ["--bind", "127.0.0.1", "--port", port, "--unixsocket", unix_socket, "--dir", unix_socket.parent]
        with background(REDIS_SERVER, *settings, "--save", "", "--logfile", os.devnull, port=port):
            yield port
        return
    if target in STRONG_TARGETS:
        with strong_mode("--unix", f"{unix_socket}.{{node}}") as strong:
            node = strong.leader_first()[STRONG_TARGETS[target]]
            unix_socket.symlink_to(node.unix)
            yield node.port
            assert_alive(strong.nodes)
        return
    size, *flags = TRELLIS_TARGETS[target]
    with cluster(1, *flags, "--unix", str(unix_socket)) as nodes:
        # `cluster` also stops the nodes that are added to its list.
        for _ in range(size - 1):
            nodes.append(Node([nodes[0].address], flags))
        eventually(lambda: all(met(node, nodes) for node in nodes), "all nodes are ready", 30)
        yield nodes[0].port
        assert_alive(nodes)


def assert_alive(nodes):
    for node in nodes:
        assert node.alive(), f"a node stopped:\n{node.log_tail()}"


@contextlib.contextmanager
def pytest(suite, folder, port, arguments, log):
    import_paths = [HOOKS, *(suite.source / path for path in suite.import_paths)]
    environment = os.environ | suite.environment
    environment |= {
        "PATH": f"{suite.programs}{os.pathsep}{os.environ['PATH']}",
        "PYTHONPATH": os.pathsep.join(map(str, import_paths)),
        # Options for the project's own pytest do not apply to the suite.
        "PYTEST_ADDOPTS": "",
        "PYTHONDONTWRITEBYTECODE": "",
        "PYTHONUNBUFFERED": "1",
        "SUITE_FOLDER": str(folder),
        "SUITE_PORT": str(port),
    }

    command = [suite.programs / "python", "-m", "pytest", "-p", "suite_plugin", "-p", "no:cacheprovider"]
    command += ["--rootdir", suite.source, "--basetemp", folder / "tmp", "--tb", "native"]
    command += [*arguments, *suite.arguments]
    streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
    process = subprocess.Popen(command, cwd=suite.source, env=environment, start_new_session=True, **streams)
    try:
        yield process
    finally:
        # The process group includes the workers that the tests started.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def collect(suite, target, expression):
    """Lists the tests. This needs a server, because some suites connect while they are imported."""
    arguments = ["--collect-only", "-k", expression, *(f"--deselect={test}" for test in suite.excluded)]
    with (
        tempfile.TemporaryDirectory(prefix="trellis-") as folder,
        tempfile.TemporaryFile("w+") as log,
        server(target, Path(folder, "redis.sock")) as port,
        pytest(suite, Path(folder), port, arguments, log) as process,
    ):
        # 5 means that no test matches.
        if process.wait(TEST_SECONDS_MAX) not in (0, 5):
            log.seek(0)
            sys.exit(f"cannot collect the tests of {suite.name}:\n{log.read()}")
        return json.loads(Path(folder, "selection.json").read_text())


def run_session(suite, target, tests, log):
    """Runs pytest on a new server until it exits or a test hangs. Returns the outcomes of the tests that started."""
    with tempfile.TemporaryDirectory(prefix="trellis-") as name:
        folder = Path(name)
        results = folder / "results.jsonl"
        failures = folder / "failures.log"
        results.touch()
        failures.touch()
        (folder / "selection.json").write_text(json.dumps(tests))
        with (
            server(target, folder / "redis.sock") as port,
            pytest(suite, folder, port, ["--verbose", "--no-summary"], log) as process,
        ):
            while process.poll() is None and time.time() < results.stat().st_mtime + TEST_SECONDS_MAX:
                time.sleep(0.1)
        print(failures.read_text(errors="replace"), file=log, flush=True)
        return dict(map(json.loads, results.read_text().splitlines()))


def log_path(suite, target):
    return HOME / f"{suite.name}-{target}.log"


def run(suite, target, tests):
    outcomes = {}
    with log_path(suite, target).open("w") as log:
        while remaining := [test for test in tests if test not in outcomes]:
            started = run_session(suite, target, remaining, log)
            if not started:
                sys.exit(f"pytest ran no test; see {log.name}")
            outcomes |= started
    return outcomes
