"""Finds the programs that .ci/prepare builds and installs under the target directory."""

import os
import shutil
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
TESTS = ROOT / "tests"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
VENV = TARGET / "clients-venv"

# The default of each variable, below the target directory.
LOCATIONS = {
    "TRELLIS_OLD_BIN": "last-release/release/trellis",
    "SIMULATE": "optimized/examples/simulate",
    "REDIS_6": "redis-6.2/bin/redis-server",
    "REDIS_SERVER": "redis-7.4/bin/redis-server",
    "REDIS_8": "redis-8/bin/redis-server",
    "VALKEY": "valkey-9/bin/valkey-server",
    "WEED": "seaweedfs/bin/weed",
    "GITEA": "gitea/bin/gitea",
    "IOREDIS": "npm",
    "NODE_PATH": "npm/node_modules",
}


def newest_server():
    """Prefers an optimised build, because the development build can miss the scripts' deadlines."""
    builds = [TARGET / profile / "trellis" for profile in ("release", "optimized")]
    existing = [build for build in builds if build.exists()]
    return max(existing, key=os.path.getmtime, default=TARGET / "debug/trellis")


def export_defaults():
    """Completes the environment of this process and its children. Variables that are set keep their meaning."""
    os.environ["TRELLIS_BIN"] = os.path.abspath(os.environ.get("TRELLIS_BIN") or newest_server())
    os.environ["TRELLIS_TARGET"] = str(TARGET)
    os.environ.setdefault("TRELLIS_SEED", "1")

    for variable, location in LOCATIONS.items():
        if (TARGET / location).exists():
            os.environ.setdefault(variable, str(TARGET / location))

    os.environ["PATH"] = f"{VENV}/bin:{os.environ['PATH']}:{TARGET}/kubernetes/bin"

    # A pytest from outside the virtual environment needs the client libraries too.
    sys.path.append(f"{VENV}/lib/python3.{sys.version_info.minor}/site-packages")


def is_available(need):
    if need == "root":
        return os.geteuid() == 0

    if need.startswith("$"):
        value = os.environ.get(need[1:], "")
        return os.path.exists(value) or shutil.which(value) is not None

    return shutil.which(need) is not None
