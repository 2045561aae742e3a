"""A client of the jobs API, and an HTTP receiver that is cheap enough to share its cores with the nodes."""

import base64
import collections
import contextlib
import gc
import http.client
import json
import multiprocessing
import re
import select
import socket
import time
from concurrent.futures import ThreadPoolExecutor

SECRET = "whsec_" + base64.b64encode(bytes(range(32))).decode()
CONTENT_LENGTH = re.compile(rb"\r\ncontent-length: *(\d+)", re.IGNORECASE)
# The ID and the payload of job number n.
JOB_ID = b"job-%012d"
PAYLOAD = b'{"n":"%012d","type":"reminder","to":"user@example.com"}'

Delivery = collections.namedtuple("Delivery", "time_ms headers body")


def now_ms():
    return time.time_ns() // 1_000_000


def connect(node):
    return contextlib.closing(http.client.HTTPConnection(node.admin, timeout=60))


def request(connection, method, path, body):
    connection.request(method, path, body, {"Content-Type": "application/json"})
    response = connection.getresponse()
    reply = response.read()
    assert response.status < 300, f"{method} {path}: {response.status} {reply[:400]}"
    return reply


def call(node, method, path, **fields):
    with connect(node) as connection:
        body = json.dumps(fields, ensure_ascii=False).encode() if fields else None
        return json.loads(request(connection, method, path, body))


def put_route(node, url, **fields):
    """Creates or replaces the signed route `receiver`."""
    call(node, "PUT", "/v1/routes/receiver", **{"type": "http", "url": url, "secret": SECRET, **fields})


def create_jobs(nodes, numbers, trigger_ms, batch=1000):
    """Creates a job at `trigger_ms(n)` for each n in `numbers`, with one batch in flight per entry of `nodes`."""
    job = b'{"id":"' + JOB_ID + b'","route":"receiver","trigger_ms":%d,"meta":' + PAYLOAD + b"}"

    def create(index):
        with connect(nodes[index]) as connection:
            for start in range(index * batch, len(numbers), len(nodes) * batch):
                jobs = b",".join([job % (n, trigger_ms(n), n) for n in numbers[start : start + batch]])
                request(connection, "POST", "/v1/jobs/reminders", b"[" + jobs + b"]")

    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(create, range(len(nodes))))


def answer(connection, data, received, bodies):
    """Records and answers the complete requests in `data`, and returns the remaining bytes."""
    while (head_end := data.find(b"\r\n\r\n")) >= 0:
        length = CONTENT_LENGTH.search(data, 0, head_end)
        end = head_end + 4 + (int(length[1]) if length else 0)
        if len(data) < end:
            break
        body = data[head_end + 4 : end]
        received.append((time.time_ns(), data[:head_end], body))
        bodies.add(body)
        connection.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
        data = data[end:]
    return data


def serve(listener, control):
    gc.disable()  # A collection would count as lateness.
    poller, connections, buffers, received, bodies = select.epoll(), {}, {}, [], set()
    poller.register(listener, select.EPOLLIN)
    poller.register(control, select.EPOLLIN)
    while True:
        for fd, _ in poller.poll():
            if connection := connections.get(fd):
                try:
                    data = connection.recv(65536)
                    buffers[fd] = answer(connection, buffers[fd] + data, received, bodies)
                except ConnectionError:
                    data = b""
                if not data:
                    connections.pop(fd).close()
            elif fd == listener.fileno():
                connection, _ = listener.accept()
                connections[connection.fileno()], buffers[connection.fileno()] = connection, b""
                poller.register(connection, select.EPOLLIN)
            elif control.recv() == "count":
                control.send(len(bodies))
            else:
                control.send(received)
                received, bodies = [], set()


def parse_headers(head):
    fields = (line.split(":", 1) for line in head.decode().split("\r\n")[1:])
    return {name.lower(): value.strip() for name, value in fields}


class Receiver:
    """A keep-alive HTTP/1.1 server in its own process. It records every request and answers 204."""

    def __enter__(self):
        self.control, remote = multiprocessing.Pipe()
        with socket.create_server(("127.0.0.1", 0), backlog=4096) as listener, remote:
            self.url = f"http://127.0.0.1:{listener.getsockname()[1]}/"
            self.process = multiprocessing.get_context("spawn").Process(target=serve, args=(listener, remote))
            self.process.start()
        self.ask("count")
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.join()

    def ask(self, command):
        self.control.send(command)
        return self.control.recv()

    def wait(self, count, seconds_max):
        """Returns whether `count` distinct bodies arrive in time."""
        deadline = time.monotonic() + seconds_max
        while self.ask("count") < count:
            if time.monotonic() > deadline:
                return False
            time.sleep(0.05)
        return True

    def take(self):
        """Removes and returns the deliveries so far, in order of arrival."""
        return [Delivery(ns / 1e6, parse_headers(head), body) for ns, head, body in self.ask("take")]
