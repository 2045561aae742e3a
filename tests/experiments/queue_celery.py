"""A Celery producer or worker for queue_failover.py, which describes the arguments and events."""

import json
import os
import ssl
import sys
import time

from celery import Celery, signals
from kombu.exceptions import OperationalError
from redis import Redis, RedisError

role, events, name, *sentinels = sys.argv[1:]
file = os.open(events, os.O_WRONLY | os.O_APPEND)
app = Celery("jobs")
login = json.loads(os.environ.get("QUEUE_LOGIN", "{}"))
user = f"{login['username']}:{login['password']}@" if login else ""
app.conf.broker_url = ";".join(f"sentinel://{user}{sentinel}" for sentinel in sentinels)
app.conf.broker_transport_options = {"master_name": "queues"}
if ca := login.get("tls_ca"):
    app.conf.broker_use_ssl = {"ssl_ca_certs": ca, "ssl_cert_reqs": ssl.CERT_REQUIRED}
    app.conf.broker_transport_options["sentinel_kwargs"] = {"ssl": True, "ssl_ca_certs": ca}
    default_context = ssl.create_default_context

    def only_tls_1_2():
        context = default_context()
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        return context

    ssl.create_default_context = only_tls_1_2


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
