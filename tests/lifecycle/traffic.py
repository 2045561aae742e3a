"""Runs each workload on a thread of its own."""

import functools
import threading
import traceback

from harness.waiting import wait_until

from lifecycle.client import REQUEST_ERRORS, Client


class Traffic:
    def __init__(self, cluster, workloads):
        self.clients = {workload: Client(cluster) for workload in workloads}
        self.threads = []
        self.stopping = threading.Event()
        # The workloads that have not completed a round since `wait_until_served` was called.
        self.unserved = set()

    def start(self, report):
        self.stopping.clear()
        for workload, client in self.clients.items():
            client.on_wait = functools.partial(report.record_wait, workload.name)
            thread = threading.Thread(target=self._run, args=(workload, client, report), daemon=True)
            thread.start()
            self.threads.append(thread)

    def stop(self):
        """Waits for the requests in flight. The connections stay open."""
        self.stopping.set()
        while self.threads:
            self.threads.pop().join()

    def wait_until_served(self):
        """Waits until each workload has completed a round without an error."""
        self.unserved = {workload.name for workload in self.clients}

        def is_served():
            assert not self.unserved, self.unserved.copy()
            return True

        wait_until(is_served, "all clients are served")

    def _run(self, workload, client, report):
        while not self.stopping.is_set():
            # A round that is in flight during `wait_until_served` does not count.
            unserved = self.unserved
            try:
                workload.use(client)
                unserved.discard(workload.name)
            except REQUEST_ERRORS as error:
                report.record_error(workload.name, error)
            except AssertionError as error:
                report.add(f"data: {workload.name}: {error}")
            except Exception:  # noqa: BLE001 - a reply of another shape must not end the thread unnoticed
                report.add(f"data: {workload.name}: {traceback.format_exc()}")

            self._pause(workload)

    def _pause(self, workload):
        """Ends early if `wait_until_served` is waiting for this workload."""
        tick_seconds = 0.05
        for _ in range(round(workload.pause_seconds / tick_seconds)):
            if self.stopping.wait(tick_seconds) or workload.name in self.unserved:
                return
