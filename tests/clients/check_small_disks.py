"""Full disks, on real file systems of 64 MiB. It runs itself in a mount namespace, which needs `unshare`."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from checked import passed, same, skipped
from every_kind import EveryKind, errors, http, is_readable, send

from cluster import Node, cli_bin, eventually, free_port, met

MOUNT = ["mount", "-t", "tmpfs", "-o", "size=64m", "tmpfs"]


@contextlib.contextmanager
def small_cluster(size, *more):
    """Yields the nodes and their file systems."""
    nodes = []
    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        disks = [Path(folder, str(n)) for n in range(size)]
        try:
            for disk in disks:
                disk.mkdir()
                subprocess.run([*MOUNT, disk], check=True)
                options = ["--data-dir", str(disk / "data"), "--threads", "2", "--max-memory", "128mb"]
                options += [option.format(disk=disk) for option in more]
                nodes.append(Node([node.address for node in nodes[:1]], options, free_port()))
            eventually(lambda: all(met(node, nodes) for node in nodes), "all nodes are ready", 30)
            yield nodes, disks
        finally:
            for node in nodes:
                node.kill()
            subprocess.run(["umount", *disks], check=False)


def fill(disk):
    """Takes all free space, as another program might."""
    with open(disk / "other", "ab", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(b"x" * 65_536)


def wait_until_full(node):
    eventually(lambda: not node.ready(), "the node is not ready", 30, 0.1)
    status = node.status()
    same((status["disk"]["full"], "disk" in status["not_ready"]), (True, True), f"the status: {status['disk']}")
    same(node.metrics()["trellis_disk_low"], 1, "the metric")
    health = subprocess.run([cli_bin(), node.address, "health"], capture_output=True, text=True, check=False)
    same((health.returncode, "disk" in health.stdout + health.stderr), (1, True), f"health: {health}")


def check_one_full():
    with small_cluster(3) as (nodes, disks):
        data = EveryKind(nodes[0])
        data.add(nodes[0], 20)
        fill(disks[2])
        wait_until_full(nodes[2])
        for node in nodes:
            data.add(node, 20, 100_000)
            data.check(node, "with one disk full")
        same(nodes[0].status(10)["safe_to_stop"], False, "another node is safe to stop")
        (disks[2] / "other").unlink()
        eventually(lambda: nodes[2].ready() and nodes[0].status(10)["safe_to_stop"], "the node catches up", 60, 0.1)
        nodes[0].kill()
        eventually(lambda: not errors(send(nodes[2], [read for read, _ in data.reads])), "the failover", 30, 0.1)
        data.check(nodes[2], "after the disk was freed and another node failed")


def upload_until_refused(node):
    blobs = []
    while (answer := http(node, "POST", "/v1/blobs", os.urandom(1 << 20)))[0] == 200:
        blobs.append(json.loads(answer[1])["hash"])
    same(answer[0], 507, f"an upload without room: {answer}")
    return blobs


def write_until_refused(node):
    """Returns the acknowledged keys."""
    keys = []
    for start in range(0, 20_000, 20):
        batch = [f"key:{n}" for n in range(start, start + 20)]
        replies = send(node, [["SET", key, key.ljust(5000)] for key in batch])
        keys += [key for key, reply in zip(batch, replies, strict=True) if reply == "OK"]
        if refusals := errors(replies):
            same({refusal.split()[0] for refusal in refusals}, {"MISCONF"}, f"writes without room: {refusals}")
            return keys
    raise AssertionError("the disk never filled up")


def delete_blob(node, blob, may_be_unavailable):
    """Another program can take the space that a node has just released. That node's disk then fails for a while."""
    path = f"/v1/blobs/{blob}"
    status = http(node, "DELETE", path)[0]
    if status == 503 and may_be_unavailable:
        eventually(lambda: http(node, "DELETE", path)[0] in (204, 404), "a repeated delete", 30, 0.1)
        return 204
    return status


def check_all_full(size, is_filled_by_others):
    with small_cluster(size) as (nodes, disks):
        job = ("PUT", "/v1/jobs/daily/report", {"route": "news", "cron": "@yearly"})
        http(nodes[0], "PUT", "/v1/routes/news", {"type": "publish", "channel": "news"})
        same(http(nodes[0], *job)[0], 201, "a new job")
        blobs = upload_until_refused(nodes[0])
        keys = write_until_refused(nodes[0])
        same((len(blobs) > 30, len(keys) > 100), (True, True), f"{len(blobs)} blobs, and then {len(keys)} keys")
        # The second round takes the part of the reserve that the nodes have released for the deletes.
        for _ in range(2 if is_filled_by_others else 0):
            for disk in disks:
                fill(disk)
            same(send(nodes[0], [["DEL", keys.pop()] for _ in range(10)]), [1] * 10, "deleting some keys")
        for node in nodes:
            wait_until_full(node)
        same(http(nodes[-1], *job)[0], 200, "storing an unchanged job")
        same(send(nodes[-1], [["DEL", key] for key in keys[:50]]), [1] * 50, "deleting keys")
        same({delete_blob(nodes[-1], blob, is_filled_by_others) for blob in blobs[1:]}, {204}, "deleting blobs")
        eventually(lambda: all(node.ready() for node in nodes), "the nodes are ready again", 60, 0.1)
        eventually(lambda: len(upload_until_refused(nodes[0])) > 0, "uploads work again", 60, 0.5)
        for node in nodes:
            node.kill()
        nodes[:] = [node.again([nodes[0].address] if n else []) for n, node in enumerate(nodes)]
        eventually(lambda: all(met(node, nodes) for node in nodes), "the nodes restart", 60, 0.1)
        expected = [None] * 50 + [key.ljust(5000).encode() for key in keys[50:]]
        same(send(nodes[0], [["GET", key] for key in keys]) == expected, True, "the keys after a crash")
        same(is_readable(nodes[0], blobs[0]), True, "the remaining blob")


def check_backups_leave_room():
    options = ["--backup-dir", "{disk}/backups", "--backup-every", "1s", "--backup-keep", "100"]
    with small_cluster(1, *options) as ((node,), (disk,)):
        same(errors(send(node, [["SET", n, "x" * 100_000] for n in range(60)])), set(), "writes before the backups")

        def last():
            return node.status(10)["last_backup"] or {}

        eventually(lambda: "needs the remaining space" in (last().get("error") or ""), "a backup fails", 60, 0.1)
        same((Path(last()["path"], "manifest").exists(), node.ready()), (True, True), "the last backup and the node")
        same(send(node, [["SET", "new", "value"]]), ["OK"], f"a write beside {list((disk / 'backups').iterdir())}")


def check_no_room_to_set_aside():
    """Two voters return with older disks, and the third has no room for their data beside its own."""
    with small_cluster(3, "--mode", "strong", "--fsync", "always") as (nodes, disks), tempfile.TemporaryDirectory() as copies:

        def has_problem(text):
            return any(text in problem for problem in nodes[0].status(10)["problems"])

        def write(node, key, value):
            eventually(lambda: send(node, [["SET", key, value]]) == ["OK"], f"a write of {key}", 30, 0.1)

        eventually(lambda: nodes[0].status(10)["safe_to_stop"], "three voters", 30, 0.1)
        for n in range(15):
            write(nodes[0], n, os.urandom(500_000).hex())
        for n in (1, 2):
            nodes[n].kill()
            shutil.copytree(disks[n] / "data", Path(copies, str(n)))
        nodes[1:] = [node.again([]) for node in nodes[1:]]
        write(nodes[0], "newest", "value")
        eventually(lambda: nodes[0].status(10)["safe_to_stop"], "all voters have the write", 30, 0.1)
        send(nodes[0], [["SAVE"]])
        for node in nodes:
            node.kill()
        for n in (1, 2):
            shutil.rmtree(disks[n] / "data")
            shutil.copytree(Path(copies, str(n)), disks[n] / "data")
            nodes[n] = nodes[n].again([])
        write(nodes[1], "later", "value")
        fill(disks[0])
        os.truncate(disks[0] / "other", (disks[0] / "other").stat().st_size - (10 << 20))
        nodes[0] = nodes[0].again([])
        eventually(lambda: has_problem("no room for both"), "the replica stops", 30, 0.1)
        (disks[0] / "other").unlink()
        eventually(lambda: has_problem("holds 16 keys") and nodes[0].ready(), "the files are set aside", 60, 0.1)


if sys.argv[1:] != ["--inside"]:
    if subprocess.run(["unshare", "-rm", *MOUNT, tempfile.gettempdir()], check=False).returncode:
        skipped("this user cannot mount a file system in a namespace")
        sys.exit()
    os.execvp("unshare", ["unshare", "-rm", sys.executable, __file__, "--inside"])
check_backups_leave_room()
check_no_room_to_set_aside()
check_one_full()
check_all_full(1, is_filled_by_others=True)
check_all_full(3, is_filled_by_others=False)
check_all_full(3, is_filled_by_others=True)
print(passed())
