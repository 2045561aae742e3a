"""The pytest plugin of suite_runner.py. It selects tests and records results.

In SUITE_FOLDER, `selection.json` lists the tests to run. Each line of `results.jsonl` is a test and its outcome so
far, so that the results survive a test that hangs or crashes pytest.
"""

import json
import os
from pathlib import Path

from sitecustomize import refused

FOLDER = Path(os.environ["SUITE_FOLDER"])
outcomes = {}


def record(test, outcome):
    with (FOLDER / "results.jsonl").open("a") as results:
        print(json.dumps([test, outcome]), file=results)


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
        outcomes.setdefault(report.nodeid, f"failed: {reason:.300}")
        # pytest prints failures only at the end of the session, which it may not reach.
        with (FOLDER / "failures.log").open("a") as log:
            print(f"=== {report.nodeid}", report.longreprtext, report.capstdout, report.capstderr, sep="\n", file=log)
    elif report.skipped:
        outcomes.setdefault(report.nodeid, "skipped")


def pytest_runtest_logfinish(nodeid):
    record(nodeid, f"skipped: needs {refused[0]}" if refused else outcomes.get(nodeid, "passed"))
