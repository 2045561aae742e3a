"""What was seen during a step."""

import collections
import contextlib
import threading
import time
from dataclasses import dataclass

from lifecycle.client import REQUEST_ERRORS

HEADING = f"{'step':<18}{'seconds':>8}{'requests':>10}{'errors':>8}{'peak MiB':>10}{'longest wait':>14}"


@dataclass
class Finding:
    # It starts with its kind: "step", "error", "data", "status", "log" or "memory".
    text: str
    time: str

    def __str__(self):
        return f"{self.time} {self.text}"


class StepReport:
    def __init__(self, name, allows_errors):
        self.name = name
        self.allows_errors = allows_errors
        self.findings = []
        self.logs = ""

        self.lock = threading.Lock()
        self.seconds = 0
        self.requests = 0
        self.errors = 0
        self.peak_bytes = 0
        self.longest_waits = collections.Counter()

    def add(self, text):
        self.findings.append(Finding(text, time.strftime("%H:%M:%S", time.gmtime())))

    @contextlib.contextmanager
    def checking(self, subject):
        """Records a failure of the block as a finding."""
        try:
            yield
        except (AssertionError, *REQUEST_ERRORS) as error:
            self.add(f"{subject}: {error}")

    def record_wait(self, workload, seconds):
        with self.lock:
            self.requests += 1
            self.longest_waits[workload] = max(self.longest_waits[workload], seconds)

    def record_error(self, workload, error):
        with self.lock:
            self.errors += 1
        if not self.allows_errors:
            self.add(f"error: {workload}: {type(error).__name__}: {error}")

    def __str__(self):
        row = f"{self.name:<18}{self.seconds:>8.0f}{self.requests:>10}{self.errors:>8}{self.peak_bytes >> 20:>10}"
        for workload, seconds in self.longest_waits.most_common(1):
            row += f"{seconds:>12.2f} s  {workload}"
        return row
