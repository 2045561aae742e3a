"""The operations that the cluster goes through, in their default order. Each takes the `run.Run`."""

import json
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass

from harness.waiting import wait_until

from lifecycle.history import Period

SLOW_LINK_MEGABITS = 20
STEPS = {}


@dataclass
class Step:
    action: Callable
    # False if clients must not notice the step.
    allows_errors: bool
    new_hosts: int
    # For up to 500 MB.
    seconds_max: int


def step(allows_errors=False, new_hosts=0, seconds_max=240):
    def register(action):
        STEPS[action.__name__] = Step(action, allows_errors, new_hosts, seconds_max)
        return action

    return register


@step()
def upgrade(run):
    """This comes first, so that the other steps test the new release on data that the last one wrote."""
    run.cluster.programs = run.plan.programs
    run.cluster.follow("UPGRADE", "Upgrade")
    rolling_restart(run)

    expected = run.cluster.shell("trellis --version").split()[1]
    versions = {node.status()["version"] for node in run.cluster.nodes}
    assert versions == {expected}, f"the nodes run {versions}"


@step()
def backup(run):
    run.backup = None
    shutil.rmtree(run.cluster.folder / "monday", ignore_errors=True)

    start = time.monotonic()
    run.cluster.follow("OPERATIONS", "Backup")
    run.backup = Period(start, time.monotonic())


@step(new_hosts=3)
def restore(run):
    if run.backup is None:
        run.traffic.stop()
        backup(run)
        run.traffic.start(run.report)

    # As the guide advises, the restored jobs cannot reach the real receiver.
    second = run.new_cluster(run.plan.programs, 'webhook-allow = ["localhost"]')
    run.restored = second
    second.install()
    (second.folder / "monday").symlink_to(run.cluster.folder / "monday")
    second.follow("OPERATIONS", "Restoring a backup")
    second.settle()


@step()
def rolling_restart(run):
    run.cluster.follow("UPGRADE", "Restart one node at a time")


@step(new_hosts=1)
def join(run):
    node = run.cluster.new_node()
    run.cluster.follow("OPERATIONS", "Adding a node", [node] * 4)


@step(seconds_max=90)
def leave(run):
    """The master leaves, because it has both data and clients."""
    node = run.cluster.leader()
    run.cluster.follow("OPERATIONS", "Removing a node", [node] * 4)
    node.wait_for_exit()
    run.cluster.nodes.remove(node)


@step(allows_errors=True)
def replace_disk(run):
    node = run.random.choice(run.cluster.nodes)
    crash(run.cluster, node)
    run.cluster.follow("RECOVER", "A disk is lost", [node] * 3)


@step(allows_errors=True, new_hosts=1)
def replace_machine(run):
    lost = run.random.choice(run.cluster.nodes)
    crash(run.cluster, lost)
    run.cluster.nodes.remove(lost)

    survivors = run.cluster.nodes[:2]
    run.cluster.follow("RECOVER", "A machine is lost", [*survivors, lost, run.cluster.new_node()])


@step(allows_errors=True)
def kill_leader(run):
    node = run.cluster.leader()
    crash(run.cluster, node)
    run.traffic.wait_until_served()
    node.start()


@step()
def slow_link(run):
    """The links can still carry all writes, so there should be no error and no election."""
    term = raft_term(run.cluster)
    with run.lab.slow_links(SLOW_LINK_MEGABITS):
        time.sleep(run.plan.slow_link_seconds)

    run.cluster.settle()
    elections = raft_term(run.cluster) - term
    assert elections == 0, f"{elections} elections"


@step(allows_errors=True)
def restart_all(run):
    *others, last = run.cluster.nodes
    for node in others:
        node.stop()
    if run.cluster.mode == "strong":
        wait_until(lambda: "no majority" in str(last.status()["problems"]), "`problems` reports the lost majority")
    last.stop()

    for node in run.cluster.nodes:
        node.start()


def crash(cluster, node):
    """Kills a node, and waits until the status of all others shows that."""
    node.kill()

    def is_reported(other):
        return any(member["id"] == node.id and member["state"] == "down" for member in other.status()["members"])

    others = [other for other in cluster.nodes if other is not node]
    wait_until(lambda: all(map(is_reported, others)), f"{node.id} is listed as down")


def raft_term(cluster):
    if cluster.mode != "strong":
        return 0
    return json.loads(cluster.leader().http("GET", "/v1/keyspaces/@default"))["groups"][0]["term"]
