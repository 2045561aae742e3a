"""Provides the server to the tests of python-redis-lock. Its socket is `redis.sock` in SUITE_FOLDER."""

from pathlib import Path

import pytest
from redis import Redis
from redis_lock import Lock
from suite_plugin import FOLDER


def pytest_sessionstart():
    # Some tests of python-redis-lock rely on an earlier test to prepare the scripts. This does not connect.
    Lock.register_scripts(Redis())


@pytest.fixture
def redis_socket(tmp_path):
    return str(tmp_path / "redis.sock")


@pytest.fixture
def redis_server(redis_socket):
    """Replaces the fixture of python-redis-lock that starts a new redis-server at `redis_socket` for each test."""
    link = Path(redis_socket)
    link.unlink(missing_ok=True)
    link.symlink_to(FOLDER / "redis.sock")
    with Redis(unix_socket_path=redis_socket) as client:
        client.flushall()
        client.script_flush()
