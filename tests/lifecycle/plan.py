"""The parameters of a run."""

import os
from dataclasses import dataclass
from pathlib import Path

from lifecycle.steps import STEPS

MEGABYTES = {"quick": 25, "full": 500, "soak": 1000}


@dataclass(frozen=True)
class Plan:
    mode: str
    tier: str
    megabytes: int
    steps: tuple
    seed: int

    @classmethod
    def from_environment(cls, mode, tier):
        # The quick tier does not build the last release.
        steps = [name for name in STEPS if tier != "quick" or name != "upgrade"]
        if names := os.environ.get("LIFECYCLE_STEPS"):
            steps = names.replace(",", " ").split()
        if not set(steps) <= set(STEPS) or len(set(steps)) != len(steps):
            raise ValueError(f"LIFECYCLE_STEPS is {names!r}, but takes each of these at most once: {', '.join(STEPS)}")
        if "leave" in steps and "join" not in steps[: steps.index("leave")]:
            raise ValueError("LIFECYCLE_STEPS needs join before leave, so that three nodes remain")

        megabytes = int(os.environ.get("LIFECYCLE_MB", MEGABYTES[tier]))
        if megabytes < 1:
            raise ValueError("LIFECYCLE_MB must be at least 1")

        seed = int(os.environ.get("LIFECYCLE_SEED") or os.environ.get("TRELLIS_SEED") or 1)
        return cls(mode, tier, megabytes, tuple(steps), seed)

    @property
    def is_standard(self):
        """True for the size and steps of the release check."""
        return self.megabytes == MEGABYTES["full"] and self.steps == tuple(STEPS)

    @property
    def max_memory(self):
        """In bytes. It has room for the indexes and Raft logs, so that nothing is evicted."""
        return max(128, self.megabytes * 2) << 20

    def time_limit(self, seconds):
        """Extends a limit for sizes above that of the release check."""
        return max(seconds, seconds * self.megabytes // MEGABYTES["full"])

    @property
    def slow_link_seconds(self):
        return 5 if self.tier == "quick" else 20

    @property
    def programs(self):
        return Path(os.environ["TRELLIS_BIN"]).resolve().parent

    @property
    def first_programs(self):
        if "upgrade" not in self.steps:
            return self.programs
        assert "TRELLIS_OLD_BIN" in os.environ, "the upgrade needs TRELLIS_OLD_BIN, the `trellis` of the last release"
        return Path(os.environ["TRELLIS_OLD_BIN"]).resolve().parent

    def __str__(self):
        return f"{self.mode}: LIFECYCLE_MB={self.megabytes} LIFECYCLE_SEED={self.seed}"
