"""Waits for a condition. The deadline only catches a hang."""

import time

HANG_SECONDS = 120


def wait_until(condition, what, seconds=HANG_SECONDS):
    """Returns the first true result of `condition`. It may raise `AssertionError` or `OSError` to say "not yet"."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            seen = condition()
            if seen:
                return seen
        except (AssertionError, OSError) as error:
            seen = error

        if time.monotonic() > deadline:
            raise AssertionError(f"waited {seconds:.0f} s until {what}; last seen: {seen!r}")
        time.sleep(0.2)
