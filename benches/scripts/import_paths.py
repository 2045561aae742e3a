"""Makes the modules that the benchmarks share with the tests importable."""

import sys
from pathlib import Path

TESTS = Path(__file__).resolve().parents[2] / "tests"
sys.path[1:1] = [str(TESTS / "experiments"), str(TESTS / "clients")]
