"""Tests of .ci/steps.sh, in a repository of their own."""

import os
import subprocess

import pytest

from runner.environment import ROOT

pytestmark = [pytest.mark.quick, pytest.mark.needs("git")]


@pytest.fixture
def repository(tmp_path):
    folder = tmp_path / "repository"
    (folder / ".ci").mkdir(parents=True)
    (folder / ".ci/allowed-skips").write_text("listed: no network\n")

    created = shell(folder, "git init; git add .; git -c user.name=a -c user.email=a@example.org commit -m first")
    assert created.returncode == 0, created.stderr
    return folder


def shell(folder, commands):
    environment = {"PATH": os.environ["PATH"], "TARGET": str(folder.parent), "ROOT": str(ROOT)}
    arguments = ["bash", "-euo", "pipefail", "-c", commands]
    return subprocess.run(arguments, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def release_check(folder, steps, option=""):
    return shell(folder, f'source "$ROOT/.ci/steps.sh"; begin_release_check full {option}; {steps}; summary')


def test_a_second_run_repeats_failed_steps_with_the_same_seed(repository):
    first = release_check(repository, "step a true; step b false")
    second = release_check(repository, "step a true; step b true")

    assert first.returncode == 1
    assert second.returncode == 0
    assert "=== a" not in second.stdout
    assert "=== b" in second.stdout
    assert first.stdout.splitlines()[0] == second.stdout.splitlines()[0]


@pytest.mark.parametrize(
    ("change", "option"), [("echo >>.ci/allowed-skips", ""), ("touch new", ""), ("true", "--restart")]
)
def test_a_changed_tree_starts_over(repository, change, option):
    release_check(repository, "step a true")
    shell(repository, change)

    assert "=== a" in release_check(repository, "step a true", option).stdout


@pytest.mark.parametrize(
    ("steps", "status"),
    [
        ("step a true; skip listed 'no network'", 0),
        ("step a true; skip listed 'another reason'", 1),
        ("step a true; step_with no-such-program b true", 1),
        ("step a prints '[1-9] passed' echo 1 passed", 0),
        ("step a prints '[1-9] passed' echo 0 passed", 1),
        ("step a prints '[1-9] passed' sh -c 'echo 1 passed; false'", 1),
        ("ONLY=b; step a true", 1),
    ],
)
def test_unlisted_skips_and_steps_without_checks_fail(repository, steps, status):
    assert release_check(repository, steps).returncode == status
