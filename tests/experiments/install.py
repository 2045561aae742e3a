"""Installs Trellis outside the checkout, and runs the shell examples of the README and guides that come with it.

`archive` uses .ci/release. `git` and `package` compile the committed code.

The `sh` blocks of a page run in order as one `bash -e` script, in an empty directory, beside a new `trellis dev`
cluster on ports 5000 to 5002 and an empty Redis on 6379. They can use the installed programs, the system's utilities,
redis-cli, redis-server, curl, openssl and python3. A page may start nodes on ports 5003 to 5099 and Sentinels on 26379
to 26389. Its processes are killed when it ends. This needs Linux.

The `bash` blocks of a guide are for separate hosts, and need root and iproute2. They run as a second script, with a
release archive and the hosts 10.0.0.1 to 10.0.0.4 of hosts.py. Unless the page creates its own cluster, the blocks
of "A first cluster" in OPERATIONS.md run first. kubernetes_chart.py runs the blocks of KUBERNETES.md, and
from_redis.py those of REPLACE-REDIS.md.

A comment after a command and at least two spaces is expected output: the command must print these words, in which `...`
stands for any text. Put other comments on their own lines.
"""

import argparse
import contextlib
import ctypes
import hashlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

import netns
from hosts import Hosts

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from cluster import eventually

WAYS = ("archive", "git", "package")
TOOLS = ("redis-cli", "redis-server", "curl", "openssl", "python3")
PORTS = (*range(5000, 5100), *range(15000, 15100), *range(26379, 26390), 6379, 8080)
PAGE_SECONDS_MAX = 300
HOSTS = 4
# A block that names a scheduled backup is preceded by a command that writes it.
SCHEDULED_BACKUP = re.compile(r"/var/lib/trellis-backups/trellis-\w+")
TAKE_BACKUP = (
    "ssh root@10.0.0.1 trellis-cli 10.0.0.1:5000 --tls-ca /etc/trellis/ca.pem --password-file /etc/trellis/password "
    "backup {}\n"
)
PR_SET_CHILD_SUBREAPER = 36
# Matches a here-document, so that its lines are left alone, or a command of one or more lines with expected output.
EXPECTATION = re.compile(
    r"^[^\n]*(?<!<)<<-? ?['\"]?(?P<end>\w+)(?s:.*?)^\s*(?P=end)$"
    r"|^(?P<command>(?:.*(?:\\|\||&&)\n)* *[^#\s].*?) {2,}# (?P<expected>.+)$",
    re.MULTILINE,
)


class ExampleError(Exception):
    """An example failed, or printed something unexpected."""


def unpack(file, folder):
    """Returns the archive's only top-level directory."""
    with tarfile.open(file) as archive:
        archive.extractall(folder / "unpacked", filter="data")
    (top,) = (folder / "unpacked").iterdir()
    return top


def install_archive(folder):
    output = folder / "release"
    subprocess.run([ROOT / ".ci" / "release", output], cwd=ROOT, check=True)
    (archive,) = output.glob("trellis-*.tar.gz")
    checksums = [line.split() for file in output.iterdir() if file != archive for line in file.read_text().splitlines()]
    if [hashlib.sha256(archive.read_bytes()).hexdigest(), archive.name] not in checksums:
        sys.exit(f"the checksum of {archive.name} is missing or wrong")
    top = unpack(archive, folder)
    return top / "bin", top


def install(way, folder, cargo_options):
    """Returns the directory of the programs, and that of the README which comes with them."""
    if way == "archive":
        return install_archive(folder)
    top, source = folder / "clone", ["--git", ROOT.as_uri(), "trellis"]
    subprocess.run(["git", "clone", "--quiet", ROOT, top], check=True)
    if way == "package":
        subprocess.run(["cargo", "package", "--no-verify", "--target-dir", folder / "packaged"], cwd=top, check=True)
        top = unpack(next(folder.glob("packaged/package/*.crate")), folder)
        source = ["--path", top]
    subprocess.run(["cargo", "install", "--locked", "--root", folder, *source, *cargo_options], cwd=folder, check=True)
    return folder / "bin", top


def blocks(text, language):
    found = re.findall(rf"^( *)```{language}\n(.*?)^\1```", text, re.DOTALL | re.MULTILINE)
    return [re.sub(rf"(?m)^{indent}", "", block) for indent, block in found]


def local_examples(page):
    examples = blocks(page.read_text(), "sh")
    if page.name == "README.md":
        examples = [example for example in examples if not example.startswith("cargo ")]
    return "".join(examples)


def host_examples(page):
    script = ""
    for example in blocks(page.read_text(), "bash"):
        script += "".join(map(TAKE_BACKUP.format, SCHEDULED_BACKUP.findall(example))) + example
    if "trellis init cluster 10.0.0.1" in script:
        return script
    section = page.with_name("OPERATIONS.md").read_text().split("## A first cluster\n")[1].split("\n## ")[0]
    return "".join(blocks(section, "bash")) + script


def marked(examples):
    """Returns the script and its expectations. The script marks where each checked command's output starts and ends."""
    expectations = []

    def mark(match):
        if match["end"]:
            return match[0]
        expectations.append((match["command"], match["expected"]))
        number = len(expectations) - 1
        return f"echo '<output {number}>'\n{match['command']}\necho '</output {number}>'"

    return EXPECTATION.sub(mark, examples), expectations


def check_output(output, expectations):
    for number, (command, expected) in enumerate(expectations):
        printed = re.search(rf"<output {number}>(.*?)</output {number}>", output, re.DOTALL)
        words = " ".join(printed[1].split()) if printed else ""
        pattern = ".*".join(re.escape(part) for part in " ".join(expected.split()).split("..."))
        if not re.search(rf"(?<!\w){pattern}(?!\w)", words):
            raise ExampleError(f"{command}\n  expected: {expected}\n  printed:  {words}")


def kill_descendants():
    """This process is a subreaper, so the children of each killed process become its own, as do daemons."""
    while True:
        children = []
        for status in Path("/proc").glob("[0-9]*/status"):
            with contextlib.suppress(OSError):
                if f"\nPPid:\t{os.getpid()}\n".encode() in status.read_bytes():
                    children.append(int(status.parent.name))
        if not children:
            return
        for child in children:
            os.kill(child, signal.SIGKILL)
            os.waitpid(child, 0)


def user_environment(programs, folder):
    """A new user's environment, without this shell's variables and Python packages."""
    for tool in TOOLS:
        (folder / "tools" / tool).symlink_to(Path(shutil.which(tool)).resolve())
    path = f"{programs}:{folder / 'tools'}:/usr/bin:/bin"
    return {"PATH": path, "HOME": str(folder / "home"), "TMPDIR": str(folder / "tmp"), "LANG": "C.UTF-8"}


def start_servers(folder, options):
    log = folder / "servers.log"
    with log.open("a") as file:
        for command in (["redis-server", "--bind", "127.0.0.1", "--save", ""], ["trellis", "dev"]):
            subprocess.Popen(command, cwd=folder / "tmp", stdout=file, stderr=file, **options)
    for ready in ("Ready to accept connections", "Ctrl-C"):
        eventually(lambda ready=ready: ready in log.read_text(), f"a server prints {ready!r}", 120)


def check_installation(readme, folder, options):
    """The README's configuration is valid, and the programs include the dashboard."""
    (folder / "trellis.toml").write_text(blocks(readme.read_text(), "toml")[0])
    script = "trellis --config trellis.toml --check-config; curl -fsS localhost:15000/"
    result = subprocess.run(["bash", "-ec", script], cwd=folder, capture_output=True, check=False, **options)
    if b"<!doctype html>" not in result.stdout:
        raise ExampleError(f"{script}\n{result.stderr.decode()}")


def run_script(examples, folder, options, shell=("bash",)):
    """Returns the number of outputs that were checked."""
    script, expectations = marked(examples)
    (folder / "page.sh").write_text(f"""trap 'echo "failed: $BASH_COMMAND"' ERR\n{script}""")
    log = folder / "output.log"
    with log.open("a") as file:
        command = [*shell, "-e", folder / "page.sh"]
        process = subprocess.Popen(command, cwd=folder / "work", stdout=file, stderr=file, **options)
    try:
        if code := process.wait(PAGE_SECONDS_MAX):
            raise ExampleError(f"exit status {code}")
    except subprocess.TimeoutExpired:
        raise ExampleError(f"not finished after {PAGE_SECONDS_MAX} s") from None
    check_output(log.read_text(errors="replace"), expectations)
    return len(expectations)


def run_locally(page, programs, folder, options):
    # The examples must not reach a server that someone else has started.
    for port in PORTS:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError as error:
            sys.exit(f"the examples need port {port}: {error.strerror}")
    start_servers(folder, options)
    if page.name == "README.md":
        check_installation(page, folder, options)
    return run_script(local_examples(page), folder, options)


def run_on_hosts(page, programs, folder, options):
    """The script runs in the namespace that routes between the hosts, and can reach nothing else."""
    with tarfile.open(folder / "work" / "trellis-release.tar.gz", "w:gz", compresslevel=0, dereference=True) as archive:
        for name in ("trellis", "trellis-cli"):
            archive.add(programs / name, f"trellis-release/bin/{name}")
    network = netns.Network(f"trellis-{os.getpid()}", HOSTS)
    try:
        network.make()
        hosts = Hosts(network, folder)
        options = options | {"env": options["env"] | hosts.environment}
        examples = hosts.with_addresses(host_examples(page))
        try:
            return run_script(examples, folder, options, network.command(None, ["bash"]))
        except ExampleError:
            print(hosts.logs())
            raise
    finally:
        network.unmake()


def run_page(page, language, programs, folder):
    """Returns whether the examples worked, and shows their output if not."""
    for name in ("tools", "home", "tmp", "work"):
        (folder / name).mkdir()
    options = {"env": user_environment(programs, folder), "stdin": subprocess.DEVNULL, "start_new_session": True}
    log = folder / "output.log"
    log.touch()
    try:
        count = (run_locally if language == "sh" else run_on_hosts)(page, programs, folder, options)
    except ExampleError as error:
        print(log.read_text(errors="replace"), f"FAILED {page.name} ({language}): {error}", sep="\n", flush=True)
        return False
    finally:
        kill_descendants()
    print(f"ok {page.name} ({language}): {count} outputs checked", flush=True)
    return True


def run_pages(programs, top, selection):
    """Returns the names of the pages that failed."""
    guides = sorted((top / "docs" / "guides").glob("*.md"))
    if not guides:
        sys.exit(f"{top} has no docs/guides")
    pages = [page for page in [top / "README.md", *guides] if page.name != "KUBERNETES.md"]
    pages = [page for page in pages if selection.search(page.name)]
    scripts = [(page, language) for page in pages for language in ("sh", "bash") if blocks(page.read_text(), language)]
    scripts = [script for script in scripts if script[0].name != "REPLACE-REDIS.md"]
    if not scripts:
        sys.exit(f"no page with examples matches {selection.pattern!r}")
    failed = []
    for page, language in scripts:
        if language == "bash" and not (os.geteuid() == 0 and shutil.which("ip")):
            print(f"SKIPPED {page.name} (bash): needs root and iproute2", flush=True)
            continue
        with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
            if not run_page(page, language, programs, Path(folder)):
                failed.append(page.name)
    return failed


def parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("ways", nargs="*", metavar="WAY", help="archive, git or package (default: all)")
    parser.add_argument("--programs", type=Path, metavar="DIR", help="use these programs and the checkout's pages")
    parser.add_argument("--pages", default="", metavar="REGEX", help="run only the pages whose file names match")
    parser.add_argument("--target-dir", type=Path, default=ROOT / "target" / "install", help="for git and package")
    parser.add_argument("--debug", action="store_true", help="use the faster development profile for git and package")
    arguments = parser.parse_args()
    try:
        arguments.pages = re.compile(arguments.pages, re.IGNORECASE)
    except re.error as error:
        parser.error(f"--pages: {error}")
    if unknown := set(arguments.ways) - set(WAYS):
        parser.error(f"unknown way {unknown.pop()!r}; choose from {', '.join(WAYS)}")
    if arguments.programs and arguments.ways:
        parser.error("give either ways to install or --programs")
    if arguments.programs and not (arguments.programs / "trellis").is_file():
        parser.error(f"{arguments.programs} has no program named trellis")
    if missing := [tool for tool in TOOLS if not shutil.which(tool)]:
        parser.error(f"the examples need {', '.join(missing)}")
    return arguments


def main():
    arguments = parse_arguments()
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0):
        sys.exit("cannot become a subreaper")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    cargo_options = ["--target-dir", arguments.target_dir.resolve(), *["--debug"] * arguments.debug]
    failed = []
    if arguments.programs:
        failed = run_pages(arguments.programs.resolve(), ROOT, arguments.pages)
    else:
        for way in arguments.ways or WAYS:
            with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
                programs, top = install(way, Path(folder), cargo_options)
                print(f"installed from {way}", flush=True)
                failed += [f"{name} ({way})" for name in run_pages(programs, top, arguments.pages)]
    if failed:
        sys.exit(f"failed: {', '.join(failed)}")


if __name__ == "__main__":
    main()
