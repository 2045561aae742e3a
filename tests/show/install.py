"""Installs the committed code outside the checkout, from Git and from `cargo package`, and runs the README's examples.

The examples need the ports 5000 to 5003, 15000 to 15003, 6379 and 8080, and redis-server, redis-cli and curl.
"""

import argparse
import os
import re
import socket
import subprocess
import sys
import tarfile
import tempfile
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from cluster import eventually


def install(folder, method, options):
    """Returns the directory of the programs, and the README that comes with them."""
    source, readme = ["--git", ROOT.as_uri(), "trellis"], ROOT / "README.md"
    if method == "package":
        subprocess.run(["git", "clone", "--quiet", ROOT, folder / "clone"], check=True)
        package = ["cargo", "package", "--no-verify", "--target-dir", folder / "packaged"]
        subprocess.run(package, cwd=folder / "clone", check=True)
        with tarfile.open(next(folder.glob("packaged/package/*.crate"))) as archive:
            archive.extractall(folder / "unpacked", filter="data")
        unpacked = next((folder / "unpacked").iterdir())
        source, readme = ["--path", unpacked], unpacked / "README.md"
    subprocess.run(
        ["cargo", "install", "--locked", "--root", folder / method, *source, *options], cwd=folder, check=True
    )
    return folder / method / "bin", readme.read_text()


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()


def run_examples(programs, readme, folder):
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TRELLIS_")}
    environment["PATH"] = f"{programs}:{environment['PATH']}"
    options = {"cwd": folder, "env": environment, "stdout": subprocess.PIPE, "text": True}

    def shell(script):
        return subprocess.run(["bash", "-ec", script], check=True, timeout=120, **options).stdout

    _, *examples = re.findall(r"```sh\n(.*?)```", readme, re.DOTALL)
    receiver = HTTPServer(("127.0.0.1", 8080), Receiver)
    receiver.bodies = []
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    servers = [subprocess.Popen(["redis-server", "--bind", "127.0.0.1", "--save", ""], **options)]
    try:
        servers.append(subprocess.Popen(["trellis", "dev"], **options))
        assert any(line.startswith("Ctrl-C") for line in servers[1].stdout), "trellis dev did not start"
        shell("redis-cli -p 6379 rpush migrated a b")
        for example in examples:
            output = shell(example)
            print(example, output, sep="", flush=True)
            assert output.count("hello") == example.count("# hello"), output
        assert shell("trellis-cli lrange migrated 0 -1; curl -s localhost:15000/").startswith("a\nb\n<!doctype html>")
        eventually(lambda: receiver.bodies == [b'{"user": 7}'], "the job is delivered", 30)
        (folder / "trellis.toml").write_text(re.search(r"```toml\n(.*?)```", readme, re.DOTALL)[1])
        shell("trellis --config trellis.toml --check-config")
    finally:
        for server in servers:
            server.terminate()
            server.wait()
        receiver.shutdown()
        receiver.server_close()


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--target-dir", default=ROOT / "target" / "install", help="where to build")
parser.add_argument("--debug", action="store_true", help="use the faster development profile")
arguments = parser.parse_args()
# The examples must not reach a server that someone else has started.
for port in [*range(5000, 5004), *range(15000, 15004), 6379]:
    socket.create_server(("127.0.0.1", port)).close()
with tempfile.TemporaryDirectory() as name:
    for way in ("git", "package"):
        build = ["--target-dir", Path(arguments.target_dir).resolve(), *["--debug"] * arguments.debug]
        run_examples(*install(Path(name), way, build), Path(name))
        print(f"installed from {way}: the README's examples ran", flush=True)
