"""What every `check_*.py` does: compares, and counts what was as expected."""

checks = 0


def same(got, expected, what):
    global checks
    checks += 1
    if got != expected:
        raise AssertionError(f"{what}: {got!r:.400}, expected {expected!r:.400}")


def skipped(reason):
    """Reports a part that cannot run here. The release check fails on this line."""
    print(f"SKIPPED: {reason}", flush=True)


def passed():
    """The last line of each."""
    if not checks:
        raise AssertionError("no check ran")
    return f"{checks} checks passed"
