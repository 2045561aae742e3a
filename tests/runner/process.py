"""Runs a command in its own process group, with a time limit."""

import contextlib
import os
import signal
import subprocess

CLEANUP_SECONDS_MAX = 20


def run(arguments, log, seconds_max, **options):
    """Returns the exit status, or None after the time limit. No process of the group outlives the call."""
    # The output goes to a file, because a leftover child would keep a pipe open.
    with log.open("wb") as output:
        process = subprocess.Popen(
            arguments, stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=True, **options
        )

    try:
        return process.wait(seconds_max)
    except subprocess.TimeoutExpired:
        return None
    finally:
        end_group(process)


def end_group(process):
    # After SIGINT, a Python script prints where it was, and removes its namespaces and its other process groups.
    try:
        with contextlib.suppress(ProcessLookupError, subprocess.TimeoutExpired):
            os.killpg(process.pid, signal.SIGINT)
            process.wait(CLEANUP_SECONDS_MAX)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
