"""Runs the tests of JSON, Bloom filters and search that redis-py, Redis OM and RedisVL have, on Trellis (TRELLIS_BIN).

`expected/PACKAGE.toml` names each test that fails, with the reason. The run fails if another test fails, if a listed
test passes or does not exist, or if too few tests run. The logs are in `suites` under the target directory.
"""

import argparse
import sys
import time
from collections import Counter

from suite_expectations import Expectations
from suite_runner import HERE, STRONG_TARGETS, TRELLIS_TARGETS, Suite, collect, install_and_isolate, log_path, run

# suite_hooks/sitecustomize.py sends connections for this address to the server under test.
URL = "redis://localhost:6379/0"
# These expect results of equal rank in the order of one pipeline's writes. In lww mode, they pass only by chance.
STRONG_ONLY = ("tests/test_search.py::TestPipeline::test_search_commands_in_pipeline",)


def redis_py(protocol):
    return Suite(
        name=f"redis-py-resp{protocol}",
        package="redis",
        version="8.2.1",
        dependencies=("pytest==9.*", "pytest-asyncio==1.*", "packaging", "ujson", "coverage", "numpy==2.*"),
        arguments=(
            f"--redis-url={URL}",
            f"--redis-mod-url={URL}",
            f"--protocol={protocol}",
            "-m=not onlycluster",
            "tests/test_json.py",
            "tests/test_bloom.py",
            "tests/test_search.py",
        ),
    )


REDIS_OM = Suite(
    name="redis-om",
    package="redis-om",
    version="1.2.0",
    dependencies=("redis==8.2.1", "redisvl==0.30.0", "pytest==9.*", "pytest-asyncio==1.*", "email-validator==2.*"),
    arguments=("-p", "redis_om_plugin", "tests_sync"),
    environment={"REDIS_OM_URL": f"{URL}?decode_responses=True"},
)

SEPARATOR_TESTS = "tests/integration/test_key_separator_handling.py"
ROLE_TESTS = "tests/integration/test_role_filter_get_recent.py"
REDISVL = Suite(
    name="redisvl",
    package="redisvl",
    version="0.30.0",
    dependencies=("redis==8.2.1", "pytest==8.*", "pytest-asyncio==0.23.*", "sql-redis==0.7.1"),
    arguments=(
        "-p",
        "redisvl_plugin",
        # These need PyTorch and its models, a hosted service, or Redis Cluster in containers.
        "-m=not requires_hf and not requires_api_keys and not requires_cluster",
        # These test other services than the database.
        "--ignore=tests/integration/test_langcache_semantic_cache_integration.py",
        "--ignore=tests/integration/test_mcp",
        "--ignore=tests/integration/test_ollama_vectorizer_integration.py",
        "--ignore=tests/integration/test_rerankers.py",
        "--ignore=tests/integration/test_vectorizers.py",
        "tests/integration",
    ),
    excluded=(
        # These need PyTorch too, but lack the marker.
        f"{SEPARATOR_TESTS}::TestKeySeparatorHandling::test_semantic_router_uses_index_separator",
        f"{SEPARATOR_TESTS}::TestSemanticRouterKeyConstruction::test_router_respects_modified_key_separator",
        f"{SEPARATOR_TESTS}::TestSemanticRouterKeyConstruction::test_router_with_prefix_ending_in_separator",
        "tests/integration/test_message_history.py::test_bad_dtype_connecting_to_exiting_history",
        "tests/integration/test_message_history.py::test_passes_through_dtype_to_default_vectorizer",
        "tests/integration/test_message_history.py::test_deprecated_dtype_argument",
        f"{ROLE_TESTS}::TestSemanticMessageHistoryRoleFilter::test_semantic_get_recent_with_role",
        f"{ROLE_TESTS}::TestSemanticMessageHistoryRoleFilter::test_semantic_get_relevant_with_role",
        # These dial other addresses.
        "tests/integration/test_connection.py::TestGetRedisConnection::test_unknown_redis",
        "tests/integration/test_message_history.py::test_standard_bad_connection_info",
    ),
    environment={"REDIS_URL": URL},
)
SUITES = {suite.name: suite for suite in (redis_py(2), redis_py(3), REDIS_OM, REDISVL)}


def check(suite, target, tests, is_whole_suite):
    """Runs the tests, prints the result and returns the numbers of passed tests and of problems."""
    if target not in STRONG_TARGETS:
        tests = [test for test in tests if test not in STRONG_ONLY]

    start = time.monotonic()
    expected = Expectations((HERE / "expected" / f"{suite.package}.toml").read_text(), suite.name, target)
    outcomes = run(suite, target, tests)

    counts = Counter(outcome.partition(":")[0] for outcome in outcomes.values())
    problems = list(expected.wrong_outcomes(outcomes))
    if is_whole_suite:
        problems += expected.omissions(outcomes)
    elif counts["skipped"] == len(outcomes):
        problems.append("no test ran")

    summary = f"{counts['passed']} passed, {counts['failed']} failed, {counts['skipped']} do not apply"
    verdict = f"see {log_path(suite, target)}" if problems else "as expected"
    print(f"{suite.name} on {target}: {summary}; {verdict} ({time.monotonic() - start:.0f} s)", flush=True)
    for problem in problems:
        print(f"  {problem}", flush=True)
    return Counter(passed=counts["passed"], problems=len(problems))


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--suites", nargs="+", choices=SUITES, default=list(SUITES), help="default: all")
    parser.add_argument(
        "--targets",
        nargs="+",
        choices=[*TRELLIS_TARGETS, *STRONG_TARGETS],
        default=["three-nodes", "strong-follower"],
        help="default: three-nodes, which is in lww mode, and strong-follower",
    )
    parser.add_argument("-k", default="", metavar="EXPRESSION", help="selects tests, as in pytest")
    options = parser.parse_args()

    suites = [SUITES[name] for name in options.suites]
    install_and_isolate(suites)

    totals = Counter()
    for suite in suites:
        tests = collect(suite, "one-node", options.k)
        for target in options.targets:
            totals += check(suite, target, tests, is_whole_suite=not options.k)

    if totals["problems"]:
        sys.exit(f"{totals['problems']} results are not as expected")
    print(f"{totals['passed']} checks passed")


if __name__ == "__main__":
    main()
