"""A backup keeps expiry times, however long its reads take."""

import contextlib
import select
import socket
import socketserver
import subprocess
import threading
import time

import pytest
from clients.cluster import cli_bin
from harness import MODES
from harness.local import local_cluster
from harness.waiting import HANG_SECONDS

# This is longer than the error that a backup accepts, and shorter than the time in which a request must start.
DELAY_SECONDS = 0.42


@contextlib.contextmanager
def slow_proxy(path, node, word):
    """Forwards a Unix socket to the node, and delays the requests that contain `word`."""

    class Forward(socketserver.BaseRequestHandler):
        def handle(self):
            with socket.create_connection((node.host, node.port)) as server, contextlib.suppress(ConnectionError):
                targets = {self.request: server, server: self.request}
                while True:
                    (source, *_), _, _ = select.select(targets, [], [])
                    data = source.recv(65536)
                    if not data:
                        return
                    if source is self.request and word in data:
                        time.sleep(DELAY_SECONDS)
                    targets[source].sendall(data)

    with socketserver.ThreadingUnixStreamServer(str(path), Forward) as proxy:
        threading.Thread(target=proxy.serve_forever).start()
        try:
            yield path
        finally:
            proxy.shutdown()


@pytest.mark.quick
@pytest.mark.exclusive
@pytest.mark.parametrize("mode", MODES)
def test_slow_reads_do_not_shorten_ttls(tmp_path, mode):
    with local_cluster(tmp_path, mode, size=1) as cluster:
        (node,) = cluster.nodes
        client = node.client()
        client.set("session:string", "value", ex=3600)
        client.hset("session:hash", "field", "value")
        client.expire("session:hash", 7200)
        expiry_times = {key: client.pexpiretime(key) for key in ("session:string", "session:hash")}

        backup = tmp_path / "backup"
        with slow_proxy(tmp_path / "socket", node, b"session:") as address:
            subprocess.run([cli_bin(), address, "backup", backup], check=True, timeout=HANG_SECONDS)
        client.flushall()
        subprocess.run([cli_bin(), f"{node.host}:{node.port}", "restore", backup], check=True, timeout=HANG_SECONDS)

        assert {key: client.pexpiretime(key) for key in expiry_times} == expiry_times
