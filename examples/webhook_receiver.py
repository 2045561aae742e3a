#!/usr/bin/env python3
"""Receives Trellis webhooks on 127.0.0.1: verifies their signatures, skips duplicates and prints their payloads.

    export WEBHOOK_SECRET=whsec_$(openssl rand -base64 32)
    python3 examples/webhook_receiver.py 8080 &
    curl -X PUT localhost:15000/v1/routes/app \\
        --json '{"type": "http", "url": "http://127.0.0.1:8080/", "secret": "'$WEBHOOK_SECRET'"}'
    curl localhost:15000/v1/jobs/reminders --json '{"route": "app", "delay": "2s", "meta": {"user": 42}}'
"""

import argparse
import base64
import contextlib
import hmac
import json
import os
import threading
import time
from collections import OrderedDict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

BODY_BYTES_MAX = 1 << 20
REMEMBERED_IDS_MAX = 100_000
# Older requests are refused, which limits replays. Each retry has a new timestamp.
TOLERANCE_SECONDS = 300


def process(delivery_id: str, body: bytes) -> None:
    """Replace this with your application's work. If it raises an exception, Trellis retries the delivery."""
    print(json.dumps({"id": delivery_id, "payload": json.loads(body or b"null")}), flush=True)


class Receiver(ThreadingHTTPServer):
    request_queue_size = 1024

    def __init__(self, port: int, key: bytes) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.key = key
        self.lock = threading.Lock()
        self.processed: OrderedDict[str, None] = OrderedDict()

    def process_once(self, delivery_id: str, body: bytes) -> None:
        """Delivery is at least once. In production, store the ID in the same transaction as the work's result."""
        with self.lock:
            if delivery_id not in self.processed:
                process(delivery_id, body)
                self.processed[delivery_id] = None
                if len(self.processed) > REMEMBERED_IDS_MAX:
                    self.processed.popitem(last=False)


class Handler(BaseHTTPRequestHandler):
    server: Receiver
    protocol_version = "HTTP/1.1"
    timeout = 120

    def do_POST(self) -> None:
        length = self.number("content-length")
        if length > BODY_BYTES_MAX:
            self.send_error(413)
            return
        delivery_id, body = self.headers.get("webhook-id", ""), self.rfile.read(length)
        if "webhook-signature" not in self.headers:
            self.send_error(401, "No signature: set the route's secret to WEBHOOK_SECRET")
            return
        if not self.is_authentic(delivery_id, body):
            self.send_error(401, "Wrong signature or expired timestamp")
            return
        self.server.process_once(delivery_id, body)
        self.send_response_only(204)
        self.end_headers()

    def number(self, header: str) -> int:
        """Returns 0 if the header is missing or is not a number."""
        value = self.headers.get(header, "")
        return int(value) if value.isdecimal() else 0

    def is_authentic(self, delivery_id: str, body: bytes) -> bool:
        timestamp = self.number("webhook-timestamp")
        digest = hmac.digest(self.server.key, f"{delivery_id}.{timestamp}.".encode() + body, "sha256")
        expected = b"v1," + base64.b64encode(digest)
        signatures = self.headers.get("webhook-signature", "").encode().split()
        is_recent = abs(int(time.time()) - timestamp) <= TOLERANCE_SECONDS
        return is_recent and any(hmac.compare_digest(signature, expected) for signature in signatures)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("port", type=int, nargs="?", default=8080, help="0 takes a free port (default: 8080)")
    port = parser.parse_args().port
    try:
        key = base64.b64decode(os.environ.get("WEBHOOK_SECRET", "").removeprefix("whsec_"), validate=True)
    except ValueError:
        key = b""
    if not key:
        parser.error("set WEBHOOK_SECRET to the route's secret: whsec_ followed by base64")
    try:
        receiver = Receiver(port, key)
    except (OSError, OverflowError) as error:
        parser.error(f"cannot listen on port {port}: {error}")
    with receiver, contextlib.suppress(KeyboardInterrupt):
        print(f"listening on http://127.0.0.1:{receiver.server_port}/", flush=True)
        receiver.serve_forever()


if __name__ == "__main__":
    main()
