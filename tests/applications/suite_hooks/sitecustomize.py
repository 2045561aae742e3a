"""Sends connections for Redis's default address to SUITE_PORT, and resolves no other address.

RQ's tests name port 6379 and flush its databases. Redis OM's name port 6380. Python imports this module at startup,
also in their subprocesses.
"""

import os
import socket

PORT = int(os.environ["SUITE_PORT"])
resolve = socket.getaddrinfo
refused = []


def resolve_test_server(host, port, *arguments, **options):
    if host not in ("localhost", "127.0.0.1") or int(port or 0) not in (6379, 6380):
        refused.append(f"{host}:{port}")
        raise socket.gaierror(socket.EAI_NONAME, f"{host}:{port} is not the test server")
    return resolve("127.0.0.1", PORT, *arguments, **options)


socket.getaddrinfo = resolve_test_server
