"""Checks deliveries with the `standardwebhooks` package, and examples/webhook_receiver.py with a node."""

import base64
import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from datetime import UTC, datetime, timedelta
from pathlib import Path

import redis
from checked import passed, same
from standardwebhooks import Webhook, WebhookVerificationError
from webhooks import SECRET, Receiver, call, put_route

from cluster import cluster, eventually

EXAMPLE = Path(__file__).resolve().parents[2] / "examples" / "webhook_receiver.py"
OTHER_SECRET = "whsec_" + base64.b64encode(b"x" * 32).decode()
META = {"text": "Grüße, 世界\r\n", "numbers": [1, 2.5, None]}


def run_job(node, name, state="done", **fields):
    """Creates a job and returns it once it has reached `state`."""
    path = f"/v1/jobs/checks/{name}"
    call(node, "PUT", path, route="receiver", delay="10ms", **fields)
    eventually(lambda: call(node, "GET", path)["state"] == state, f"job {name} is {state}", 30)
    return call(node, "GET", path)


def verify(delivery, secret=SECRET):
    try:
        return Webhook(secret).verify(delivery.body, delivery.headers)
    except WebhookVerificationError:
        return "refused"


def check_signatures(node):
    with Receiver() as receiver:
        put_route(node, receiver.url)
        job = run_job(node, "signed", meta=META)
        (delivery,) = receiver.take()
        same(verify(delivery), META, "the verified payload")
        same(delivery.headers["webhook-id"], job["delivery_id"], "the delivery ID")
        same(verify(delivery, OTHER_SECRET), "refused", "another secret")
        same(verify(delivery._replace(body=b"{}")), "refused", "a changed payload")

        run_job(node, "empty")
        same([verify(each) != "refused" for each in receiver.take()], [True], "a job without a payload is verified")

        call(node, "PUT", "/v1/hooks/orders", prefix="order:", route="receiver")
        redis.Redis(node.host, node.port).set("order:1", "paid")
        same(receiver.wait(1, 30), True, "a hook event arrives")
        event = verify(receiver.take()[0])
        same((event["event"], event["key"]), ("set", "order:1"), "the verified hook event")


def post(url, delivery_id, age_minutes=0):
    """Sends a request signed by `standardwebhooks` and returns the status."""
    sent = datetime.now(UTC) - timedelta(minutes=age_minutes)
    headers = {
        "webhook-id": delivery_id,
        "webhook-timestamp": str(int(sent.timestamp())),
        "webhook-signature": Webhook(SECRET).sign(delivery_id, sent, "{}"),
    }
    try:
        with urllib.request.urlopen(urllib.request.Request(url, b"{}", headers), timeout=10) as response:
            return response.status
    except urllib.error.HTTPError as error:
        return error.code


def check_example(node):
    environment = {**os.environ, "WEBHOOK_SECRET": SECRET}
    with subprocess.Popen(
        [sys.executable, EXAMPLE, "0"], env=environment, stdout=subprocess.PIPE, text=True
    ) as example:
        try:
            url = example.stdout.readline().split()[-1]
            put_route(node, url)
            delivery_id = run_job(node, "example", meta=META)["delivery_id"]
            same(post(url, delivery_id), 204, "a duplicate is acknowledged")
            same(post(url, "late", age_minutes=10), 401, "an old timestamp")
            same(post(url, "late"), 204, "the retry of a refused request")
            put_route(node, url, secret=OTHER_SECRET, retry={"attempts": 1})
            job = run_job(node, "refused", "dead", meta=META)
            same([attempt["status"] for attempt in job["attempts"]], [401], "a route with another secret")
        finally:
            example.kill()
        printed = [json.loads(line) for line in example.stdout]
    same(printed, [{"id": delivery_id, "payload": META}, {"id": "late", "payload": {}}], "the processed deliveries")


if __name__ == "__main__":
    with cluster(1) as nodes:
        check_signatures(nodes[0])
        check_example(nodes[0])
    print(passed())
