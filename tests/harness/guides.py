"""Reads the commands of the guides, so that tests run what users copy."""

import re
import textwrap
from pathlib import Path

from experiments.hosts import with_addresses

GUIDES = Path(__file__).parents[2] / "docs" / "guides"


def commands(page, heading, hosts):
    """The `bash` blocks under a heading. The guide's 10.0.0.1 becomes `hosts[0]`, and so on, also in node IDs."""
    text = (GUIDES / f"{page}.md").read_text()
    section = text.split(f"## {heading}\n")[1].split("\n##")[0]

    blocks = re.findall(r"```bash\n(.*?) *```", with_addresses(section, hosts), re.DOTALL)
    assert blocks, f"{page}.md has no commands under {heading}"
    return [textwrap.dedent(block) for block in blocks]
