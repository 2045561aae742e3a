"""Runs the example of docs/guides/SEMANTIC-CACHE.md on three nodes (TRELLIS_BIN) in each mode.

Its libraries are in `semantic-cache` under the target directory. It downloads a model from Hugging Face.
"""

import os
import re
import subprocess
import sys
from pathlib import Path

from support import cluster, passed, same, strong_mode

ROOT = Path(__file__).parents[2]
VENV = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "semantic-cache"
PYTHON = VENV / "bin" / "python"
GUIDE = (ROOT / "docs/guides/SEMANTIC-CACHE.md").read_text()
(PACKAGES,) = re.findall(r"^pip install (.*)", GUIDE, re.MULTILINE)
(EXAMPLE,) = re.findall(r"```python\n(.*?)```", GUIDE, re.DOTALL)


def run(name, node):
    program = EXAMPLE.replace("127.0.0.1:5000", node.address)
    output = subprocess.run([PYTHON, "-c", program], check=True, stdout=subprocess.PIPE, text=True).stdout
    same(output.splitlines(), re.findall(r"print.*  # (.*)", EXAMPLE), f"the output in {name} mode")
    print(f"{name}: ok", flush=True)


subprocess.run([sys.executable, "-m", "venv", VENV], check=True)
subprocess.run([PYTHON, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *PACKAGES.split()], check=True)
with cluster(3) as nodes:
    run("lww", nodes[1])
with strong_mode() as strong:
    run("strong", strong.leader_first()[1])
print(passed())
