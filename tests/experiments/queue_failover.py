"""Sends jobs through BullMQ and Celery while the leader is repeatedly killed and restarted, and accounts for each job.

Runs on Trellis in strong mode and on Valkey, both syncing every second. Three producers and three workers with
default settings find the leader through Sentinel. NODE_PATH locates BullMQ.
Producers retry until a job is acknowledged, and a worker that exits is restarted.

The store lost a job if the write that added it was acknowledged and is gone. The library lost it if that write
survived, but the job was removed and never ran. Celery can lose one job per broken connection, because it uses BRPOP.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path

import stage

# isort: split
from replicated_servers import Valkey, connect
from strong_cluster import strong_mode

from cluster import eventually


class Clients:
    """Producers and workers, started with the arguments ROLE EVENTS_FILE NAME SENTINEL....

    A Sentinel is HOST:PORT. The variable QUEUE_LOGIN may have JSON with `username`, `password` and, for TLS 1.2, `tls_ca`.

    A producer reads job IDs from its input. All append `EVENT ID` lines to the file: `ready`, then `acknowledged` or
    `failed` from a producer, and `received` (Celery only) and `ran` from a worker.
    """

    def __init__(self, stack, program, sentinels):
        self.stack, self.events, self.unparsed = stack, defaultdict(Counter), ""
        self.folder = Path(tempfile.mkdtemp(prefix="trellis-"))
        self.file = stack.enter_context((self.folder / "events").open("w+"))
        self.program, self.sentinels, self.worker_restarts = program, sentinels, 0
        self.producers = [self.start("producer", name) for name in "abc"]
        self.workers = {name: self.start("worker", name) for name in "abc"}
        self.wait_for(len(self.producers) + len(self.workers), "ready")

    def start(self, role, name):
        arguments = [*self.program, role, self.file.name, name, *self.sentinels]
        with (self.folder / f"{role}-{name}.log").open("a") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": log, "stderr": log}
            process = subprocess.Popen(arguments, cwd=Path(__file__).parent, start_new_session=True, **streams)

        @self.stack.callback
        def stop():
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()

        return process

    def submit(self, jobs):
        for index, producer in enumerate(self.producers):
            producer.stdin.write(b"".join(b"%d\n" % job for job in jobs[index :: len(self.producers)]))
            producer.stdin.flush()

    def poll(self):
        """Restarts workers that have exited, and returns the events so far."""
        for name, worker in self.workers.items():
            if worker.poll() is not None:
                self.workers[name] = self.start("worker", name)
                self.worker_restarts += 1
        *lines, self.unparsed = (self.unparsed + self.file.read()).split("\n")
        for event, job in map(str.split, lines):
            self.events[event][job] += 1
        return self.events

    def stop_workers(self):
        while self.workers:
            os.killpg(self.workers.popitem()[1].pid, signal.SIGKILL)

    def count(self, event):
        return len(self.poll()[event])

    def wait_for(self, count, event):
        eventually(lambda: self.count(event) >= count, f"{count} {event}; see {self.folder}", 90)

    def time_outage(self, node):
        """Kills the node, and returns the seconds until jobs are acknowledged and run again."""
        start = time.monotonic()
        node.kill()
        # Replies that were under way, and jobs that a worker had already taken, do not count.
        time.sleep(0.3)
        for event, count in [(event, self.count(event)) for event in ("acknowledged", "ran")]:
            self.wait_for(count + 1, event)
        return time.monotonic() - start

    def drain(self, quiet_seconds):
        """Waits until all acknowledged jobs have run, or none has for `quiet_seconds`."""
        count, changed_at = self.count("ran"), time.monotonic()
        while self.events["acknowledged"] - self.events["ran"] and time.monotonic() < changed_at + quiet_seconds:
            time.sleep(0.5)
            if (latest := self.count("ran")) > count:
                count, changed_at = latest, time.monotonic()


def bullmq_contents(client):
    """The jobs that were ever added, that are waiting, and that a worker has claimed."""

    def names(ids):
        pipeline = client.pipeline(transaction=False)
        for job in ids:
            pipeline.hget(f"bull:jobs:{job}", "name")
        return set(pipeline.execute())

    waiting, active = client.pipeline().lrange("bull:jobs:wait", 0, -1).lrange("bull:jobs:active", 0, -1).execute()
    return names(range(1, int(client.get("bull:jobs:id")) + 1)), names(waiting), names(active)


def celery_contents(client):
    """The same sets as `bullmq_contents`."""
    added, waiting, unacked = client.pipeline().smembers("receipts").lrange("celery", 0, -1).hvals("unacked").execute()
    return (
        set(added),
        {json.loads(message)["headers"]["id"] for message in waiting},
        {json.loads(entry)[0]["headers"]["id"] for entry in unacked},
    )


LIBRARIES = {
    "bullmq": (["node", "queue_bullmq.mjs"], bullmq_contents),
    "celery": ([sys.executable, "queue_celery.py"], celery_contents),
}


def report(clients, contents, lost_pops_max, has_goals):
    def row(what, count, limit=None):
        goal = f"at most {limit}" if has_goals and limit is not None else None
        stage.say(f"  {what}", count, goal, not goal or count <= limit)

    added, waiting, claimed = contents
    acknowledged, received, ran = (set(clients.poll()[event]) for event in ("acknowledged", "received", "ran"))
    pending = (acknowledged - ran) & added
    removed = pending - waiting - claimed
    row("acknowledged (of which after an error)", f"{len(acknowledged)} ({clients.count('failed')})")
    duplicates = sum(clients.events["ran"][job] > 1 for job in acknowledged)
    row("  completed (of which more than once)", f"{len(acknowledged & ran)} ({duplicates})")
    row("  in the store, unacked or stalled", len(pending & claimed))
    row("  in the store, waiting", len((pending & waiting) - claimed), 0)
    row("  lost by the library: popped as a connection broke", len(removed - received), lost_pops_max)
    row("  lost by the library: received, then dropped", len(removed & received))
    row("  lost by the store", len(acknowledged - ran - added), 0)
    row("acknowledged writes lost, even if the job ran", len(acknowledged - added), 0)
    row("worker restarts", clients.worker_restarts)


def run_queue(library, store, options):
    program, read_contents = LIBRARIES[library]
    start = time.monotonic()
    with contextlib.ExitStack() as stack:
        if store == "trellis":
            cluster = stack.enter_context(strong_mode("--sentinel-port", "0", "--sentinel-name", "queues"))
            sentinels = [f"127.0.0.1:{node.sentinel}" for node in cluster.nodes]
        else:
            cluster = Valkey(stack, options.valkey)
            cluster.start_sentinels()
            sentinels = [f"127.0.0.1:{sentinel.port}" for sentinel in cluster.sentinels]
        clients, outages = Clients(stack, program, sentinels), []
        for kill in range(options.kills):
            jobs = range(options.jobs * kill // options.kills, options.jobs * (kill + 1) // options.kills)
            clients.submit(jobs)
            clients.wait_for(jobs.start + len(jobs) // 3, "acknowledged")
            leader = cluster.leader()
            outages.append(clients.time_outage(cluster.nodes[leader]))
            cluster.leader()
            cluster.restart(leader)
            clients.wait_for(jobs.stop, "acknowledged")
        clients.drain(options.quiet_seconds)
        summary = f"{options.jobs} jobs, {options.kills} kills, {time.monotonic() - start:.0f} s"
        stage.say(f"{library} on {store}", f"{summary}; logs in {clients.folder}")
        listed, goal = ", ".join(f"{each:.1f} s" for each in outages), "3 s" if store == "trellis" else None
        stage.say("  work resumes after", listed, goal, not goal or max(outages) <= 3)
        # Each kill disconnects every worker once. BullMQ claims jobs without removing them.
        lost_pops_max = options.kills * len(clients.workers) if library == "celery" else 0
        report(clients, read_contents(connect(cluster.nodes[cluster.leader()])), lost_pops_max, store == "trellis")


def main():
    parser = stage.arguments(__doc__)
    stores = ["trellis", "valkey"]
    parser.add_argument("--libraries", nargs="+", choices=LIBRARIES, default=list(LIBRARIES), help="libraries to run")
    parser.add_argument("--stores", nargs="+", choices=stores, default=stores, help="stores to run them on")
    parser.add_argument("--valkey", default="valkey-server", help="the Valkey binary")
    parser.add_argument("--jobs", type=int, default=20_000, help="jobs per run")
    parser.add_argument("--kills", type=int, default=5, help="leader kills per run")
    parser.add_argument("--quiet-seconds", type=float, default=8, help="end a run after this long without a job")
    options = stage.parsed(parser)
    if not 0 < options.kills <= options.jobs:
        parser.error("--kills must be between 1 and --jobs")
    for store in options.stores:
        for library in options.libraries:
            stage.part(run_queue, library, store, options)
    stage.finish()


if __name__ == "__main__":
    main()
