"""The runner fails what it must: tests of its plugins and of its verdicts on scripts."""

import os
import select

import pytest

from runner import plugin, process
from runner.catalogue import SUBJECTS
from runner.environment import ROOT, TESTS
from runner.script import Script, skipped_parts

pytestmark = pytest.mark.quick

HEADER = "import os, pytest\npytestmark = pytest.mark.quick\n"


@pytest.fixture
def run(pytester):
    """Runs pytest with the runner's plugins on one test module."""
    pytester.makeini((ROOT / "pytest.ini").read_text())
    module = pytester.mkdir("tests") / "test_sample.py"

    def run_module(source, *options):
        module.write_text(source)
        return pytester.runpytest("-p", "runner.plugin", "-p", "runner.resume", *options)

    return run_module


def test_every_entry_names_an_existing_file():
    files = {file for scripts in SUBJECTS.values() for script in scripts for file in script.files()}
    assert [file for file in files if not (TESTS / file).is_file()] == []


def test_an_unknown_script_fails_the_run(run, pytester):
    source = HEADER + "def test_a(): pass"
    assert run(source).ret == 0

    (pytester.path / "tests/check_new.py").touch()
    result = run(source)
    assert result.ret == 1
    result.stdout.fnmatch_lines(["tests/check_new.py is unknown*"])


@pytest.mark.parametrize("header", ["", HEADER + "@pytest.mark.soak\n"], ids=["none", "two"])
def test_a_test_needs_exactly_one_tier(run, header):
    assert run(header + "def test_a(): pass", "-m", "full").ret == pytest.ExitCode.USAGE_ERROR


def test_a_missing_program_is_named_with_the_remedy(run):
    result = run(HEADER + "@pytest.mark.needs('no-such-program')\ndef test_a(): pass")

    assert result.ret != 0
    result.stdout.fnmatch_lines(["*needs no-such-program: run `.ci/prepare`"])


def test_only_listed_skips_and_expected_failures_are_accepted(run, pytester, monkeypatch):
    monkeypatch.setattr(plugin, "ALLOWED_SKIPS", pytester.maketxtfile("test_a: listed\ntest_b: listed"))
    source = HEADER + (
        "def test_a(): pytest.skip('listed')\n"
        "def test_b(): pytest.skip('another reason')\n"
        "@pytest.mark.xfail\ndef test_c(): assert False"
    )

    run(source).assert_outcomes(skipped=2, xfailed=1)
    run(source, "--no-skips").assert_outcomes(skipped=1, failed=1, xfailed=1)


def test_a_skipped_module_counts_as_a_skip(run):
    run(HEADER + "pytest.importorskip('no_such_module')", "--no-skips").assert_outcomes(errors=1)


def test_a_resumed_run_repeats_only_what_has_not_passed(run, pytester):
    source = HEADER + "def test_a(): pass\ndef test_b(): assert os.path.exists('fixed')"
    run(source, "--resume=record").assert_outcomes(passed=1, failed=1)

    (pytester.path / "fixed").touch()
    run(source, "--resume=record").assert_outcomes(passed=1, deselected=1)
    assert run(source, "--resume=record").ret == 0


@pytest.mark.parametrize(
    ("status", "output", "passes"),
    [
        (0, "10 checks passed", True),
        (0, "0 checks passed", False),
        (0, "0 goals held", False),
        (0, "", False),
        (1, "10 checks passed", False),
        (None, "10 checks passed", False),
    ],
)
def test_a_script_must_succeed_and_check_something(status, output, passes):
    assert (Script("quick", "sample", "sample.py").failure(status, output) is None) == passes


def test_skips_inside_a_script_are_found():
    skips = ["ioredis is not checked: node is missing", "SKIPPED README.md (bash): needs root"]
    assert skipped_parts("\n".join([*skips, "5 passed, 2 skipped"])) == skips


@pytest.mark.parametrize(("ending", "seconds_max", "status"), [("exit 3", 60, 3), ("exec sleep 600", 0.5, None)])
def test_no_child_outlives_a_script(tmp_path, ending, seconds_max, status):
    reader, writer = os.pipe()
    command = ["bash", "-c", f"sleep 600 & {ending}"]
    assert process.run(command, tmp_path / "log", seconds_max, pass_fds=[writer]) == status

    # The pipe becomes readable when its last writer has exited.
    os.close(writer)
    assert select.select([reader], [], [], 60)[0] == [reader]
    os.close(reader)
