"""Runs redis-py's own tests of JSON, Bloom filters and search on three nodes (TRELLIS_BIN), in each mode and protocol.

The tests are unchanged. A search test may fail only because a feature is refused.
The source package and its dependencies are in `module-suites` under the target directory.
"""

import os
import re
import subprocess
import sys
import tarfile
from pathlib import Path
from xml.etree import ElementTree

from support import cluster, strong_mode

HOME = Path(os.environ.get("CARGO_TARGET_DIR", Path(__file__).parents[2] / "target")).resolve() / "module-suites"
PYTHON = HOME / "venv" / "bin" / "python"
VERSION = "8.2.1"
SOURCE = HOME / f"redis-{VERSION}"
# The other tests of test_bloom.py need cuckoo filters, count-min sketches, top-k or t-digest.
EXPRESSION = "test_json.py or (test_bf_ and not test_bf_reserve and not test_bf_false_flags_are_not_sent)"
SELECTION = ("tests/test_json.py", "tests/test_bloom.py", "-k", EXPRESSION)
# The first two expect the default scorer of Redis 7, which is the version that Trellis reports. The last ones do not work
# with `--protocol 3`.
SEARCH = "not test_scores and not (test_scorer and not scorer_with) and not resp3_bytes_keys"
# It expects results of equal rank in the order of one transaction's writes.
NOT_IN_LWW = " and not test_search_commands_in_pipeline"
REFUSAL = re.compile(r"unknown command 'FT\.|is not supported")


def install():
    if SOURCE.exists() and any(HOME.glob("venv/lib/*/site-packages/pytest_asyncio")):
        return
    subprocess.run([sys.executable, "-m", "venv", PYTHON.parents[1]], check=True)
    pip = [PYTHON, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "pytest==9.*", "pytest-asyncio", "packaging", "ujson", "coverage", "numpy"], check=True)
    download = ["download", "--no-deps", "--no-binary", "redis", "--dest", HOME, f"redis=={VERSION}"]
    subprocess.run([*pip, *download], check=True)
    with tarfile.open(f"{SOURCE}.tar.gz") as archive:
        archive.extractall(HOME, filter="data")


def run(name, node):
    url = f"redis://{node.address}/0"
    for protocol in "23":
        print(f"{name}, RESP{protocol}", flush=True)
        options = ["--redis-url", url, "--redis-mod-url", url, "--protocol", protocol]
        report = ["--quiet", "--tb", "short", "-rs", "--disable-warnings", "-p", "no:cacheprovider"]
        subprocess.run([PYTHON, "-m", "pytest", *SELECTION, *options, *report], cwd=SOURCE, check=True)
        results = HOME / "search.xml"
        results.unlink(missing_ok=True)
        search = ["tests/test_search.py", "-m", "not onlycluster", "-k", SEARCH + NOT_IN_LWW * (name == "lww")]
        command = [PYTHON, "-m", "pytest", *search, *options, *report, "--junit-xml", results]
        output = subprocess.run(command, cwd=SOURCE, check=False, stdout=subprocess.PIPE, text=True).stdout
        print(output.splitlines()[-1], flush=True)
        tests = list(ElementTree.parse(results).iter("testcase"))
        failed = [(test.get("name"), test.findtext("failure") or test.findtext("error")) for test in tests]
        unexpected = [name for name, text in failed if text and not REFUSAL.search(text)]
        assert len(tests) > 100 and not unexpected, unexpected


install()
with cluster(3) as nodes:
    run("lww", nodes[1])
with strong_mode() as strong:
    leader, follower, _ = strong.leader_first()
    run("strong, through the leader", leader)
    run("strong, through a follower", follower)
