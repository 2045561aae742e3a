"""Records the writes of a workload, and says which versions a read may return."""

import contextlib
import math
import time
from dataclasses import dataclass


@dataclass
class Period:
    start: float
    end: float = math.inf


@dataclass
class Write:
    # None is a deletion.
    version: int | None
    # It has no end if the outcome is unknown, because the write can then take effect at any later time.
    period: Period


class History:
    """Items are numbers. Those below `loaded` start at version 0, and the others absent. There is one writer."""

    def __init__(self, loaded):
        self.loaded = loaded
        self.writes = {}

    @contextlib.contextmanager
    def writing(self, item, version):
        """The write counts as acknowledged if the block raises no exception."""
        period = Period(time.monotonic())
        self.writes.setdefault(item, []).append(Write(version, period))
        yield
        period.end = time.monotonic()

    def allowed(self, item, read):
        """The last version acknowledged before the period `read`, and those of the writes that overlap it."""
        acknowledged = 0 if item < self.loaded else None
        overlapping = set()
        for write in self.writes.get(item, ()):
            if write.period.end <= read.start:
                acknowledged = write.version
            elif write.period.start <= read.end:
                overlapping.add(write.version)
        return {acknowledged} | overlapping
