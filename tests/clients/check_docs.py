"""Checks the links of the documentation. Run it in a Git checkout; it needs no server.

- Every relative link in a tracked Markdown file resolves, including its anchor.
- Every path of a Markdown file under docs/ that a tracked file names exists, including its anchor.
- README.md or docs/README.md links to every page in docs/guides, docs/reference and docs/internals.
"""

import functools
import re
import subprocess
import sys
from collections import Counter
from pathlib import Path
from urllib.parse import unquote

ROOT = Path(__file__).resolve().parents[2]
INDEXES = [ROOT / "README.md", ROOT / "docs/README.md"]
SECTIONS = [ROOT / "docs" / name for name in ("guides", "reference", "internals")]

FENCE = re.compile(r"^ *(`{3,}).*?^ *\1", re.MULTILINE | re.DOTALL)
CODE = re.compile(r"(`+).+?\1")
HEADING = re.compile(r"^#{1,6} +(.+)$", re.MULTILINE)
LINK = re.compile(r"\]\(([^)\s]+)[^)]*\)|^\[[^\]]+\]: +(\S+)|(?:href|src)=\"([^\"]+)\"", re.MULTILINE)
SCHEME = re.compile(r"[a-z][a-z0-9+.-]*:")
DOCS_PATH = re.compile(r"(?<![\w-])docs/[\w/-]+\.md(?:#[\w-]+)?")


def without_fences(text):
    """Removes fenced code blocks, and keeps the line numbers."""
    return FENCE.sub(lambda block: "\n" * block[0].count("\n"), text)


@functools.cache
def anchors(page):
    """Returns the anchors that GitHub gives to the headings of a page."""
    counts = Counter()
    for heading in HEADING.findall(without_fences(page.read_text(encoding="utf-8"))):
        title = re.sub(r"\]\([^)]*\)", "", heading).strip().lower()
        counts[re.sub(r"[^\w -]", "", title).replace(" ", "-")] += 1
    return {f"{name}-{n}" if n else name for name, count in counts.items() for n in range(count)}


def references(file):
    """Yields the line, the target and the directory that it is relative to, for each reference in a file."""
    text = file.read_text(encoding="utf-8", errors="replace")
    if file.suffix == ".md":
        prose = CODE.sub("", without_fences(text))
        for match in LINK.finditer(prose):
            target = match[match.lastindex]
            if not SCHEME.match(target):
                yield prose.count("\n", 0, match.start()) + 1, target, file.parent
        text = LINK.sub("", text)
    for match in DOCS_PATH.finditer(text):
        yield text.count("\n", 0, match.start()) + 1, match[0], ROOT


def main():
    listing = subprocess.run(["git", "ls-files", "-z"], cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True)
    tracked = (ROOT / name for name in listing.stdout.split("\0"))
    # This script names docs/README.md, which is optional.
    files = [file for file in tracked if file.is_file() and file != Path(__file__).resolve()]
    problems, indexed, count = [], set(INDEXES), 0
    for file in files:
        for line, target, base in references(file):
            count += 1
            name, _, anchor = unquote(target).partition("#")
            path = (base / name).resolve() if name else file
            if file in INDEXES:
                indexed.add(path)
            if not path.exists():
                problems.append(f"{file.relative_to(ROOT)}:{line}: no such file: {target}")
            elif anchor and path.suffix == ".md" and anchor not in anchors(path):
                problems.append(f"{file.relative_to(ROOT)}:{line}: no such heading: {target}")
    for file in files:
        if file.suffix == ".md" and file.parent in SECTIONS and file not in indexed:
            problems.append(f"{file.relative_to(ROOT)}: not linked from README.md or docs/README.md")
    if not count:
        problems.append("no reference was found")
    print(*problems, f"{count} references, {len(problems)} problems", sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
