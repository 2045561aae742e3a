"""One test for each entry of the catalogue."""

import os
import shlex
import shutil
import tempfile
from pathlib import Path

import pytest

from runner import process
from runner.catalogue import SUBJECTS
from runner.environment import ROOT, TARGET, VENV
from runner.script import TIERS, skipped_parts

OUTPUT_LINES_SHOWN = 100
NODE_LOGS_SHOWN = 5
NODE_LINES_SHOWN = 15


def entries():
    named = [(f"{subject}-{script.name}", script) for subject, scripts in SUBJECTS.items() for script in scripts]
    named.sort(key=lambda entry: (TIERS.index(entry[1].tier), -entry[1].minutes))

    for name, script in named:
        marks = [getattr(pytest.mark, script.tier), pytest.mark.needs(str(VENV / "bin/pytest"), *script.all_needs())]
        if script.exclusive:
            marks.append(pytest.mark.exclusive)

        yield pytest.param(script, id=f"{name}-{script.tier}", marks=marks)


def print_tail(log, lines):
    print(f"--- {log}", *log.read_text(errors="replace").splitlines()[-lines:], sep="\n")


@pytest.mark.parametrize("script", list(entries()))
def test_entry(script, request):
    log = TARGET / "test-logs" / f"{request.node.callspec.id}.log"
    log.parent.mkdir(parents=True, exist_ok=True)

    # Unlike `tmp_path`, this is short enough for Unix sockets, and open to servers that run as another user.
    folder = Path(tempfile.mkdtemp(prefix="test-"))
    folder.chmod(0o1777)

    print(shlex.join(script.arguments()))
    environment = {**os.environ, "TMPDIR": str(folder), "PYTHONUNBUFFERED": "1"}
    status = process.run(script.arguments(), log, script.minutes * 60, cwd=ROOT, env=environment)
    output = log.read_text(errors="replace")
    print_tail(log, OUTPUT_LINES_SHOWN)

    if failure := script.failure(status, output):
        for node_log in sorted(folder.glob("*/*.log"), key=os.path.getmtime)[-NODE_LOGS_SHOWN:]:
            print_tail(node_log, NODE_LINES_SHOWN)
        pytest.fail(f"{script.command} {failure}. Its files are in {folder}", pytrace=False)

    shutil.rmtree(folder, ignore_errors=True)
    if parts := skipped_parts(output):
        pytest.skip("\n".join(parts))
