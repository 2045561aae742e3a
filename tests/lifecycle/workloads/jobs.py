"""Jobs and a hook, and the endpoint that receives their webhooks."""

import contextlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from harness.waiting import HANG_SECONDS, wait_until

from lifecycle.workloads.base import Workload


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        payload = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.delivered[payload["key"]] = payload["value"].encode()
        self.send_response(204)
        self.end_headers()

    def log_message(self, *arguments):
        pass


class Receiver(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, host):
        super().__init__((host, 0), Handler)
        self.delivered = {}
        self.route = {"type": "http", "url": f"http://{host}:{self.server_port}/"}


@contextlib.contextmanager
def receiving(host):
    with Receiver(host) as receiver:
        threading.Thread(target=receiver.serve_forever, daemon=True).start()
        try:
            yield receiver
        finally:
            receiver.shutdown()


class ScheduledJobs(Workload):
    """Jobs that are replaced and cancelled, and never become due."""

    item_bytes = 2_000
    pause_seconds = 0.5

    def __init__(self, seed, size, receiver):
        super().__init__(seed, size)
        self.receiver = receiver

    def load(self, client):
        client.http("PUT", "/v1/routes/reminders", self.receiver.route)
        super().load(client)

    def write(self, client, items, version):
        for item in items:
            if version is None:
                client.http("DELETE", f"/v1/jobs/reminders/{item}")
            else:
                job = {"route": "reminders", "delay": "7d", "meta": self.value(item, version).decode()}
                client.http("PUT", f"/v1/jobs/reminders/{item}", job)

    def read(self, client, items):
        jobs = (client.http("GET", f"/v1/jobs/reminders/{item}") for item in items)
        return [job and json.loads(job)["meta"].encode() for job in jobs]


class Delivered(Workload):
    """Each acknowledged write must reach the receiver. `definitions` maps the paths of routes and hooks to bodies."""

    appends = True
    pause_seconds = 0.2
    delivery_seconds = HANG_SECONDS

    def __init__(self, seed, receiver):
        super().__init__(seed)
        self.receiver = receiver
        self.definitions = {f"/v1/routes/{self.name}": receiver.route}

    def load(self, client):
        for path, body in self.definitions.items():
            client.http("PUT", path, body)

    def use(self, client):
        self.write_next(client)

    def read(self, client, items):
        return [self.receiver.delivered.get(f"{self.name}:{item}") for item in items]

    def verify(self, client, is_complete=True, backup=None):
        for path in self.definitions:
            assert client.http("GET", path), f"{path} is missing"

        # A restored cluster may not call the receiver.
        if backup is None:
            wait_until(lambda: self.check(client, range(self.count)), "all are delivered", self.delivery_seconds)


class DueJobs(Delivered):
    def write(self, client, items, version):
        for item in items:
            meta = {"key": f"{self.name}:{item}", "value": self.value(item, version).decode()}
            client.http("PUT", f"/v1/jobs/mail/{item}", {"route": self.name, "delay": "500ms", "meta": meta})


class HookEvents(Delivered):
    def __init__(self, seed, receiver):
        super().__init__(seed, receiver)
        self.definitions["/v1/hooks/signups"] = {"route": self.name, "prefix": f"{self.name}:", "events": ["set"]}

    def put(self, item, value):
        return "SET", f"{self.name}:{item}", value
