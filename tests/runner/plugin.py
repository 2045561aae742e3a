"""The rules for every run: one tier for each test, no unnoticed skip, and no unknown script."""

import os
import signal

import pytest

from runner import environment, inventory
from runner.script import TIERS

ALLOWED_SKIPS = environment.ROOT / ".ci/allowed-skips"


def pytest_addoption(parser):
    parser.addoption("--no-skips", action="store_true", help="fail a skipped test, unless .ci/allowed-skips lists it")


def pytest_configure():
    environment.export_defaults()

    # Both must unwind the stack, which ends the running script. A shell's background job starts with SIGINT ignored.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)


def pytest_report_header():
    return f"TRELLIS_BIN={os.environ['TRELLIS_BIN']} TRELLIS_SEED={os.environ['TRELLIS_SEED']}"


# This must see the tests before `-m` deselects those without a tier.
@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    for item in items:
        tiers = [tier for tier in TIERS if item.get_closest_marker(tier)]
        if len(tiers) != 1:
            raise pytest.UsageError(f"{item.nodeid} needs exactly one of the markers {', '.join(TIERS)}")


def pytest_runtest_setup(item):
    if item.get_closest_marker("exclusive") and hasattr(item.config, "workerinput"):
        pytest.fail("this test must run alone: omit -n, or add -m 'not exclusive'", pytrace=False)

    needs = [need for marker in item.iter_markers("needs") for need in marker.args]
    missing = [need for need in needs if not environment.is_available(need)]

    if "root" in missing:
        pytest.skip("needs root")
    if "$TRELLIS_OLD_BIN" in missing:
        pytest.skip("needs the last release: run `.ci/prepare --all`")
    if missing:
        option = " --all" if item.get_closest_marker("soak") else ""
        pytest.skip(f"needs {', '.join(missing)}: run `.ci/prepare{option}`")


def fail_unlisted_skip(report, node):
    if not node.config.getoption("no_skips") or not report.skipped or hasattr(report, "wasxfail"):
        return

    allowed = ALLOWED_SKIPS.read_text().splitlines()
    reasons = report.longrepr[2].removeprefix("Skipped: ").split("\n")
    skips = [f"{node.name}: {reason}" for reason in reasons]

    if unlisted := [skip for skip in skips if skip not in allowed]:
        report.outcome = "failed"
        report.longrepr = "\n".join(["skipped, and not listed in .ci/allowed-skips:", *unlisted])


@pytest.hookimpl(hookwrapper=True, tryfirst=True)
def pytest_runtest_makereport(item):
    outcome = yield
    fail_unlisted_skip(outcome.get_result(), item)


@pytest.hookimpl(hookwrapper=True)
def pytest_make_collect_report(collector):
    outcome = yield
    fail_unlisted_skip(outcome.get_result(), collector)


def pytest_sessionfinish(session):
    if hasattr(session.config, "workerinput"):
        return

    terminal = session.config.pluginmanager.get_plugin("terminalreporter")
    problems = [
        f"tests/{name} is unknown: add it to tests/runner/catalogue.py, or to SUPPORT in tests/runner/inventory.py"
        for name in inventory.unknown_scripts(session.config.rootpath / "tests")
    ]

    for problem in problems:
        terminal.write_line(f"\n{problem}", red=True)
        session.exitstatus = session.exitstatus or pytest.ExitCode.TESTS_FAILED

    is_all_skipped = "skipped" in terminal.stats and not {"passed", "xfailed"} & terminal.stats.keys()
    if is_all_skipped and not session.config.getoption("no_skips"):
        session.exitstatus = session.exitstatus or pytest.ExitCode.NO_TESTS_COLLECTED
