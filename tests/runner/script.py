"""An entry of the catalogue, and the rules that judge its output."""

import os
import re
import shlex
from dataclasses import dataclass
from pathlib import Path
from string import Template

from runner.environment import TESTS

TIERS = ("quick", "full", "soak")
INTERPRETERS = {".py": "python3", ".mjs": "node"}
COUNT = r"(?<![\d,])[1-9][\d,]*"
EVIDENCE = rf"{COUNT} (checks passed|goals held|(commands|requests|replies) compared)"
# "3 skipped" is a total of a third-party suite, whose script checks each outcome itself.
SKIP = re.compile(r"(?<!\d )\bskipped\b|not (installed|checked|compared)|left out|has no TLS", re.IGNORECASE)


@dataclass(frozen=True)
class Script:
    tier: str
    name: str
    # A path below tests/ and its arguments, after any NAME=VALUE. $VARIABLES come from environment.py.
    command: str
    # Separated by spaces: "root", programs, and $VARIABLES that the script reads itself.
    needs: str = ""
    # The time limit, which only catches a hang. Scripts with longer limits start first.
    minutes: float = 10
    # It measures time, uses every core or has fixed ports.
    exclusive: bool = False
    # It runs under the system call filter of the systemd unit, which allows neither Node.js nor mounts.
    confined: bool = False
    # A regular expression for the output that shows that it checked something.
    evidence: str = EVIDENCE

    def files(self):
        return [word for word in shlex.split(self.command) if Path(word).suffix in INTERPRETERS]

    def all_needs(self):
        variables = sorted(set(re.findall(r"\$\w+", self.command)) - {"$TRELLIS_SEED"})
        confinement = ["systemd-analyze"] if self.confined else []
        return ["$TRELLIS_BIN", *self.needs.split(), *variables, *confinement]

    def arguments(self):
        arguments = ["python3", str(TESTS / "clients/confined.py"), "env"] if self.confined else ["env"]

        for word in shlex.split(self.command):
            if word in self.files():
                arguments += [INTERPRETERS[Path(word).suffix], str(TESTS / word)]
            else:
                arguments.append(Template(word).substitute(os.environ))

        return arguments

    def failure(self, status, output):
        """Returns why a run failed, or None. The status of a run that was stopped is None."""
        if status is None:
            return f"did not finish within {self.minutes} minutes"
        if status != 0:
            return f"exited with status {status}"
        if not re.search(self.evidence, output, re.MULTILINE):
            return f"checked nothing: its output does not match {self.evidence!r}"
        return None


def skipped_parts(output):
    return [line for line in output.splitlines() if SKIP.search(line)]
