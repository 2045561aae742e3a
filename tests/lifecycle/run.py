"""Takes a cluster through the steps of a plan, and checks it after each."""

import random
import re
import threading
import time
from concurrent import futures

import redis
from harness.installed import InstalledCluster
from harness.lab import open_lab
from harness.waiting import HANG_SECONDS, wait_until

from lifecycle.client import Client
from lifecycle.report import HEADING, StepReport
from lifecycle.steps import STEPS
from lifecycle.traffic import Traffic
from lifecycle.workloads import all_workloads
from lifecycle.workloads.jobs import receiving

# The settings with which `lww` keeps acknowledged writes, also when a disk is replaced.
LWW_SETTINGS = ('consistency = "quorum"', "require-join = true")
LOAD_SECONDS_MAX = 400


class Run:
    def __init__(self, plan, lab, receiver):
        self.plan = plan
        self.lab = lab
        self.random = random.Random(plan.seed)
        self.clusters = []
        self.cluster = self.new_cluster(plan.first_programs)
        self.workloads = all_workloads(plan.megabytes, plan.seed, receiver)
        self.traffic = Traffic(self.cluster, self.workloads)

        self.report = StepReport("load", allows_errors=False)
        self.logged_errors = set()
        # The period in which the last backup was taken.
        self.backup = None
        # A cluster into which the current step has restored it.
        self.restored = None

    def new_cluster(self, programs, *settings):
        if self.plan.mode == "lww":
            settings += LWW_SETTINGS
        name = f"cluster{len(self.clusters) + 1}"
        cluster = InstalledCluster(self.lab, name, self.plan.mode, programs, self.plan.max_memory, settings)
        self.clusters.append(cluster)
        return cluster

    def load(self):
        def install_and_load():
            self.cluster.install()
            client = Client(self.cluster, HANG_SECONDS)
            for workload in self.workloads:
                workload.load(client)
            self.cluster.settle()

        start = time.monotonic()
        task = in_background(install_and_load)
        try:
            assert self._watch(task, self.plan.time_limit(LOAD_SECONDS_MAX)), (
                "the cluster was not installed and loaded in time"
            )
            task.result()
        except Exception:
            print(self.cluster.logs())
            raise
        self.report.seconds = time.monotonic() - start

    def take_step(self, name):
        """Fills a new `report`. Returns false if the cluster is not fit for another step."""
        step = STEPS[name]
        self.report = StepReport(name, step.allows_errors)
        has_settled = False

        with self.report.checking("step"):
            self._operate(step.action, self.plan.time_limit(step.seconds_max))
            has_settled = True

        self.report.logs = "\n".join(cluster.logs() for cluster in self.clusters)
        if not has_settled:
            return False

        self._verify(self.cluster, is_complete=name == self.plan.steps[-1])
        if self.restored:
            self._verify(self.restored, is_complete=True, backup=self.backup)
            for node in self.restored.nodes:
                node.stop()
            self.clusters.remove(self.restored)
            self.restored = None

        self._check_logs()
        if self.report.peak_bytes > 2 * self.plan.max_memory:
            self.report.add(f"memory: a node used {self.report.peak_bytes >> 20} MiB, over twice its limit")
        return True

    def _operate(self, action, seconds_max):
        """Runs an operation under traffic, until the cluster has settled and serves all clients."""

        def act_and_settle():
            with self.report.checking("step"):
                action(self)
            self.cluster.settle(2 * seconds_max)

        start = time.monotonic()
        self.traffic.start(self.report)
        try:
            self.traffic.wait_until_served()
            task = in_background(act_and_settle)
            if not self._watch(task, seconds_max):
                self.report.add(f"step: not finished after {seconds_max} s; {self._describe()}")

                # If it finishes without the clients, the later steps can still be tested.
                self.traffic.stop()
                assert self._watch(task, seconds_max), "not finished without clients either"
                self.traffic.start(self.report)

            task.result()
            self.traffic.wait_until_served()
        finally:
            self.traffic.stop()
            self._sample_memory()
            self.report.seconds = time.monotonic() - start

    def _watch(self, task, seconds_max):
        """Samples the memory until the task ends. Returns false if it does not end in time."""
        deadline = time.monotonic() + seconds_max
        while not task.done() and time.monotonic() < deadline:
            futures.wait([task], timeout=0.1)
            self._sample_memory()
        return task.done()

    def _sample_memory(self):
        peaks = [node.take_peak_memory() for cluster in self.clusters for node in cluster.nodes]
        self.report.peak_bytes = max(self.report.peak_bytes, *peaks)

    def _describe(self):
        try:
            self.cluster.settle(seconds=0)
        except AssertionError as error:
            return f"problems: {self._problems()}; {error}"
        return "the cluster has settled"

    def _problems(self):
        problems = []
        for cluster in self.clusters:
            for node in cluster.nodes:
                try:
                    problems += [f"{node.id}: {problem}" for problem in node.status()["problems"]]
                except OSError as error:
                    problems.append(f"{node.id} does not answer: {error}")
        return problems

    def _verify(self, cluster, is_complete, backup=None):
        client = Client(cluster, HANG_SECONDS)
        if backup:
            with self.report.checking("data"):
                wait_until(lambda: are_indexes_built(client), "the restored indexes are built")

        for workload in self.workloads:
            with self.report.checking(f"data: {workload.name}"):
                workload.verify(client, is_complete, backup)

        with self.report.checking("status"):
            wait_until(self._has_no_problems, "`problems` is empty", seconds=30)
        with self.report.checking("status"):
            check_key_count(cluster, client, {workload.db for workload in self.workloads})
        client.close()

    def _check_logs(self):
        """This includes the nodes that have left."""
        for file in self.lab.logs():
            errors = {line for line in file.read_text(errors="replace").splitlines() if " ERROR " in line}
            for line in sorted(errors - self.logged_errors):
                self.report.add(f"log: {file.parent.name}: {line}")
            self.logged_errors |= errors

    def _has_no_problems(self):
        problems = self._problems()
        assert not problems, problems
        return True


def are_indexes_built(client):
    try:
        for index in client.call("FT._LIST"):
            client.call("FT.SEARCH", index, "*", "LIMIT", 0, 0)
    except redis.BusyLoadingError:
        return False
    return True


def check_key_count(cluster, client, databases):
    def sizes():
        return {db: client.redis(db).dbsize() for db in sorted(databases)}

    def read_between_expiries():
        before = sizes()
        status = cluster.shell(f"cli {cluster.nodes[0].host}:5000 status")
        return (before, status) if sizes() == before else None

    expected, status = wait_until(read_between_expiries, "the number of keys is stable")
    shown = re.search(r"(\d+) in the cluster", status)
    assert shown, f"`status` has no count of keys: {status}"
    assert int(shown[1]) == sum(expected.values()), (
        f"`status` counts {shown[1]} keys, but the databases have {expected}"
    )


def in_background(function):
    """Returns a future. Unlike that of an executor, its thread does not block the exit if it hangs."""
    task = futures.Future()

    def run():
        try:
            task.set_result(function())
        except Exception as error:  # noqa: BLE001 - `result` raises it again
            task.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return task


def run_plan(plan, folder, show):
    """Returns the report of each step that was reached, by name. `show` gets the lines of a table as they are known."""
    reports = {}
    hosts = 3 + sum(STEPS[name].new_hosts for name in plan.steps)
    show(f"\n{plan}; the logs will be in {folder}\n{HEADING}")

    with open_lab(folder, hosts) as lab, receiving(lab.own_address) as receiver:
        run = Run(plan, lab, receiver)
        run.load()
        show(str(run.report))

        for name in plan.steps:
            can_continue = run.take_step(name)
            reports[name] = run.report
            show(str(run.report))
            with open(folder / "findings.txt", "a") as file:
                file.writelines(f"{name} {finding}\n" for finding in run.report.findings)
            if not can_continue:
                break
    return reports
