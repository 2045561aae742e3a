"""A Celery producer or worker for queue_failover.py, which describes the arguments and events."""

import json
import os
import sys
import time

from celery import Celery, signals
from kombu.exceptions import OperationalError
from redis import Redis, RedisError

role, events, name, *sentinels = sys.argv[1:]
file = os.open(events, os.O_WRONLY | os.O_APPEND)
app = Celery("jobs")
app.conf.broker_url = ";".join(f"sentinel://127.0.0.1:{sentinel}" for sentinel in sentinels)
app.conf.broker_transport_options = {"master_name": "queues"}


def record(event, job):
    os.write(file, f"{event} {job}\n".encode())


@app.task(bind=True)
def work(task):
    record("ran", task.request.id)


@signals.task_received.connect
def on_received(request, **_):
    record("received", request.id)


@signals.worker_ready.connect
def on_ready(**_):
    record("ready", os.getpid())


def push_with_receipt(client, key, message):
    """A popped message leaves no trace, so the same transaction adds its ID to a set that nothing removes from."""
    transaction = client.pipeline().execute_command("LPUSH", key, message)
    return transaction.sadd("receipts", json.loads(message)["headers"]["id"]).execute()[0]


def submit(job):
    try:
        return work.apply_async(task_id=job)
    except (OperationalError, RedisError) as error:
        print(error, file=sys.stderr)
        return None


if role == "worker":
    app.worker_main(["worker", "--hostname", name])
else:
    Redis.lpush = push_with_receipt
    on_ready()
    for job in map(str.strip, sys.stdin):
        while not submit(job):
            record("failed", job)
            time.sleep(0.1)
        record("acknowledged", job)
