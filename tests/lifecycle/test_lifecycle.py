"""One run for each mode and tier, and a test for each of its steps and known faults."""

import os

import pytest
from harness import MODES

from lifecycle.known_faults import KNOWN_FAULTS
from lifecycle.plan import MEGABYTES, Plan
from lifecycle.run import run_plan

PLANS = [Plan.from_environment(mode, tier) for tier in MEGABYTES for mode in MODES]
FINDINGS_SHOWN_MAX = 20

pytestmark = [pytest.mark.exclusive, pytest.mark.needs("root", "ip", "tc")]


class KnownFaultError(Exception):
    pass


def case(plan, value, name, *marks):
    marks = [getattr(pytest.mark, plan.tier), *marks]
    if "upgrade" in plan.steps:
        marks.append(pytest.mark.needs("$TRELLIS_OLD_BIN"))
    return pytest.param(plan, value, id=f"{plan.mode}-{plan.tier}-{name}", marks=marks)


def step_cases():
    return [case(plan, step, step) for plan in PLANS for step in plan.steps]


def fault_cases():
    cases = []
    for plan in PLANS:
        for fault in KNOWN_FAULTS:
            if plan.mode in fault.modes and set(plan.steps) & set(fault.steps):
                is_strict = fault.is_strict and plan.is_standard
                expected = pytest.mark.xfail(reason=fault.reason, raises=KnownFaultError, strict=is_strict)
                cases.append(case(plan, fault, fault.name, expected))
    return cases


@pytest.fixture(scope="module")
def runs():
    """The reports of each plan that has run."""
    return {}


@pytest.fixture
def reports(plan, runs, tmp_path_factory, capsys, monkeypatch):
    def show(line):
        with capsys.disabled():
            print(line, flush=True)

    if plan not in runs:
        # redis-py would load all of the system's CAs for each connection, which would dominate the waits.
        monkeypatch.setenv("SSL_CERT_FILE", os.devnull)
        # If the run raises an error, the other tests do not repeat it.
        runs[plan] = {}
        runs[plan] = run_plan(plan, tmp_path_factory.mktemp("lifecycle"), show)
    return runs[plan]


def describe(findings):
    return "\n".join([f"{len(findings)} findings", *map(str, findings[:FINDINGS_SHOWN_MAX])])


@pytest.mark.parametrize(("plan", "step"), step_cases())
def test_step(plan, step, reports):
    if step not in reports:
        pytest.fail("the run ended before this step", pytrace=False)

    def is_known(finding):
        return any(fault.explains(plan.mode, step, finding) for fault in KNOWN_FAULTS)

    report = reports[step]
    if unknown := [finding for finding in report.findings if not is_known(finding)]:
        pytest.fail(f"{plan}\n{describe(unknown)}\n{report.logs}", pytrace=False)


@pytest.mark.parametrize(("plan", "fault"), fault_cases())
def test_known_fault(plan, fault, reports):
    findings = []
    for step, report in reports.items():
        findings += [finding for finding in report.findings if fault.explains(plan.mode, step, finding)]

    if findings:
        raise KnownFaultError(describe(findings))
