"""The pytest plugin of library_suites.py. It selects tests, records results and provides the server.

In SUITE_FOLDER, `selection.json` lists the tests to run, and `redis.sock` is the server's socket. Each line of
`results.jsonl` is a test and its outcome so far, so that the results survive a test that hangs or crashes pytest.
"""

import json
import os
from pathlib import Path

import pytest
from redis import Redis
from redis_lock import Lock
from sitecustomize import refused

FOLDER = Path(os.environ["SUITE_FOLDER"])
outcomes = {}


def record(test, outcome):
    with (FOLDER / "results.jsonl").open("a") as results:
        print(json.dumps([test, outcome]), file=results)


def pytest_sessionstart():
    # Some tests of python-redis-lock rely on an earlier test to prepare the scripts. This does not connect.
    Lock.register_scripts(Redis())


def pytest_collection_modifyitems(config, items):
    if not config.option.collectonly:
        selection = set(json.loads((FOLDER / "selection.json").read_text()))
        items[:] = [item for item in items if item.nodeid in selection]


def pytest_collection_finish(session):
    if session.config.option.collectonly:
        (FOLDER / "selection.json").write_text(json.dumps([item.nodeid for item in session.items]))


def pytest_runtest_logstart(nodeid):
    refused.clear()
    record(nodeid, "did not finish")


def pytest_runtest_logreport(report):
    if report.failed:
        crash = getattr(report.longrepr, "reprcrash", None)
        reason = (crash.message if crash else report.longreprtext).partition("\n")[0]
        outcomes.setdefault(report.nodeid, f"failed: {reason:.160}")
        # pytest prints failures only at the end of the session, which it may not reach.
        with (FOLDER / "failures.log").open("a") as log:
            print(f"=== {report.nodeid}", report.longreprtext, report.capstdout, report.capstderr, sep="\n", file=log)
    elif report.skipped:
        outcomes.setdefault(report.nodeid, "skipped")


def pytest_runtest_logfinish(nodeid):
    record(nodeid, f"skipped: needs {refused[0]}" if refused else outcomes.get(nodeid, "passed"))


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
