"""Runs the test suites of RQ and python-redis-lock on Redis (REDIS_SERVER) and on Trellis (TRELLIS_BIN).

Fails if a test passes on Redis but not on Trellis. The tests are unchanged, and use no keyspace and no hash tag.
A test that tries to reach another host counts as skipped. The results on Redis are cached beside the logs, in `suites`
under the target directory.
"""

import argparse
import hashlib
import json
import subprocess
import sys
import time
from collections import Counter

from suite_runner import (
    HOME,
    HOOKS,
    REDIS_SERVER,
    STRONG_TARGETS,
    TRELLIS_TARGETS,
    Suite,
    collect,
    install_and_isolate,
    log_path,
    run,
)

RQ = Suite(
    name="rq",
    package="rq",
    version="3.1.0",
    dependencies=("redis==5.*", "pytest==8.*", "psutil==7.*"),
    arguments=("--noconftest", "tests"),
    # These tests can fail on any server.
    excluded=(
        # Depends on how soon the system's init process reaps an orphan.
        "tests/test_worker.py::WorkerShutdownTestCase::test_work_horse_force_death",
        # Kills its own connection, and uses it again if the server has replied but not yet closed it.
        "tests/test_commands.py::TestCommands::test_pubsub_thread_survives_connection_error",
    ),
    environment={"RUN_SLOW_TESTS_TOO": "1"},
    import_paths=("tests",),
)
REDIS_LOCK = Suite(
    name="python-redis-lock",
    package="python-redis-lock",
    version="4.0.1",
    dependencies=(
        "redis==5.*",
        "pytest==8.*",
        "psutil==7.*",
        "process-tests==3.*",
        "django==5.*",
        "django-redis==6.*",
        "gevent==25.*",
        "eventlet==0.40.*",
    ),
    arguments=("--noconftest", "-p", "redis_lock_plugin", "tests"),
    environment={"DJANGO_SETTINGS_MODULE": "test_project.settings"},
    import_paths=("tests",),
)
SUITES = {suite.name: suite for suite in (RQ, REDIS_LOCK)}


def run_reference(suite, tests, refresh):
    """Runs only the tests whose outcome is not cached for this Redis and these hooks."""
    inputs = [subprocess.check_output([REDIS_SERVER, "--version"]), repr(suite).encode()]
    inputs += [path.read_bytes() for path in sorted(HOOKS.glob("*.py"))]
    cache = HOME / f"{suite.name}-redis-{hashlib.sha256(b''.join(inputs)).hexdigest()[:12]}.json"
    outcomes = json.loads(cache.read_text()) if cache.exists() else {}
    if missing := [test for test in tests if refresh or test not in outcomes]:
        outcomes |= run(suite, "redis", missing)
        cache.write_text(json.dumps(outcomes, indent=0))
    return {test: outcomes[test] for test in tests}


def report(suite, target, outcomes, start):
    for test, outcome in outcomes.items():
        if target == "redis" and outcome.startswith("skipped"):
            print(f"  {test}: does not apply{outcome.removeprefix('skipped')}")
        elif outcome != "passed":
            print(f"  {test}: {outcome}")
    count = Counter(outcomes.values())["passed"]
    summary = f"{suite.name} on {target}: {count} of {len(outcomes)} tests pass ({time.monotonic() - start:.0f} s)"
    print(summary if count == len(outcomes) else f"{summary}; see {log_path(suite, target)}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--suites", nargs="+", choices=SUITES, default=list(SUITES), help="default: all")
    parser.add_argument(
        "--targets",
        nargs="+",
        choices=["redis", *TRELLIS_TARGETS, *STRONG_TARGETS],
        default=list(TRELLIS_TARGETS),
        help="default: one-node, which has four threads, and three-nodes. Redis is always included",
    )
    parser.add_argument("-k", default="", metavar="EXPRESSION", help="selects tests, as in pytest")
    parser.add_argument("--refresh", action="store_true", help="do not use cached results from Redis")
    options = parser.parse_args()
    install_and_isolate(SUITES[name] for name in options.suites)

    compared = differences = 0
    for suite in (SUITES[name] for name in options.suites):
        start = time.monotonic()
        reference = run_reference(suite, collect(suite, "redis", options.k), options.refresh)
        report(suite, "redis", reference, start)
        tests = [test for test, outcome in reference.items() if outcome == "passed"]
        if reference and not tests:
            sys.exit(f"no selected test of {suite.name} passes on Redis")
        compared += len(tests)
        for target in (target for target in options.targets if target != "redis" and tests):
            start = time.monotonic()
            outcomes = run(suite, target, tests)
            report(suite, target, outcomes, start)
            differences += sum(outcome != "passed" for outcome in outcomes.values())
    if not compared:
        sys.exit("no test is selected")
    if differences:
        sys.exit(f"{differences} results differ from Redis")
    print(f"{compared} checks passed on each target")


if __name__ == "__main__":
    main()
