"""The faults that the lifecycle test is known to find. Remove an entry with its fix."""

import re
from dataclasses import dataclass

from harness import MODES

from lifecycle.steps import STEPS


@dataclass(frozen=True)
class Fault:
    name: str
    reason: str
    # A regular expression for the start of its findings. Any other finding still fails the step.
    pattern: str
    modes: tuple = MODES
    steps: tuple = tuple(STEPS)
    # A strict fault must appear in every run of the release check. The others depend on timing.
    is_strict: bool = True

    def explains(self, mode, step, finding):
        return mode in self.modes and step in self.steps and re.match(self.pattern, finding.text) is not None


KNOWN_FAULTS = [
    Fault(
        "busy_backup",
        "a backup fails if large collections change while it runs",
        r"(?s)step: exit code 1: .*cannot read the keys: the copy was interrupted",
        modes=("strong",),
        steps=("backup",),
    ),
    Fault(
        "key_count",
        "`trellis-cli status` counts only the keys of database 0",
        r"status: `status` counts (\d+) keys, but the databases have \{0: \1,",
    ),
    Fault(
        "endless_leave",
        "a node that leaves copies busy collections again and again, and `problems` is empty",
        r"step: not finished after \d+ s; problems: \[\]",
        modes=("lww",),
        steps=("leave",),
    ),
    Fault(
        "large_value_on_slow_link",
        "a value that takes seconds to reach the followers causes elections, and requests fail meanwhile",
        r"step: \d+ elections|error: .*(TimeoutError|TIMEOUT|NOQUORUM|HTTP 50[34])",
        modes=("strong",),
        steps=("slow_link",),
    ),
    Fault(
        "partial_num_docs",
        "FT.INFO gives a partial count while a node rebuilds an index",
        r"data: \w+: num_docs is \d+ of at least",
        steps=("upgrade", "rolling_restart", "leave", "replace_disk", "replace_machine", "kill_leader", "restart_all"),
        is_strict=False,
    ),
    Fault(
        "search_during_restart",
        "a restarted node is ready before its indexes are, so queries get LOADING",
        r"error: \w+: BusyLoadingError: the index is being built",
        steps=("upgrade", "rolling_restart"),
        is_strict=False,
    ),
    Fault(
        "stall_during_rebuild",
        "the next node stops while the last is busy with its indexes, so requests that need a quorum time out",
        r"error: (Blobs|\w+Jobs): (TimeoutError|HttpError: HTTP 504)",
        modes=("strong",),
        steps=("upgrade", "rolling_restart"),
        is_strict=False,
    ),
    Fault(
        "stop_of_last_release",
        "a stopping node of 0.5.0 answers late HTTP requests with 503, and may take freeing its data for a hang",
        r"error: \w+: HttpError: HTTP 503: .*(stopping|shutdown)|log: .* did not stop in time: data or I/O arbiter",
        steps=("upgrade",),
        is_strict=False,
    ),
]
