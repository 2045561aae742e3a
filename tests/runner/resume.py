"""`--resume FILE` records the tests that pass, and leaves out those that the file already has."""

from pathlib import Path

import pytest


def pytest_addoption(parser):
    parser.addoption("--resume", type=Path, metavar="FILE", help="record passed tests here, and do not repeat them")


def pytest_configure(config):
    if path := config.getoption("resume"):
        config.pluginmanager.register(Record(path, is_worker=hasattr(config, "workerinput")))


class Record:
    def __init__(self, path, is_worker):
        self.path = path
        self.is_worker = is_worker
        self.passed_earlier = set(path.read_text().splitlines()) if path.exists() else set()
        self.passed_calls = set()

    def pytest_report_header(self):
        return f"{len(self.passed_earlier)} tests passed earlier, according to {self.path}"

    def pytest_collection_modifyitems(self, config, items):
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid in self.passed_earlier])
        items[:] = [item for item in items if item.nodeid not in self.passed_earlier]

    def pytest_runtest_logreport(self, report):
        if self.is_worker or not report.passed:
            return

        if report.when == "call":
            self.passed_calls.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self.passed_calls:
            with self.path.open("a") as file:
                print(report.nodeid, file=file)

    @pytest.hookimpl(tryfirst=True)
    def pytest_sessionfinish(self, session):
        if self.passed_earlier and session.exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
            session.exitstatus = pytest.ExitCode.OK
