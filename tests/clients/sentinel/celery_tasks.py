"""Submits Celery tasks through `sentinel://`. With an argument, this is the worker."""

import ssl
import sys
import time

from celery import Celery
from kombu.exceptions import OperationalError
from producer import KEY, LOGIN, SENTINELS, produce
from redis import RedisError, Sentinel

credentials = f":{LOGIN['password']}@" if LOGIN else ""
url = ";".join(f"sentinel://{credentials}{host}:{port}" for host, port in SENTINELS)
app = Celery("numbers", broker=url, backend=url)
app.conf.broker_transport_options = {"master_name": "mymaster", "sentinel_kwargs": LOGIN}
app.conf.result_backend_transport_options = app.conf.broker_transport_options
if LOGIN:
    app.conf.broker_use_ssl = {"ssl_ca_certs": LOGIN["ssl_ca_certs"], "ssl_cert_reqs": ssl.CERT_REQUIRED}
    app.conf.redis_backend_use_ssl = app.conf.broker_use_ssl
master = Sentinel(SENTINELS, sentinel_kwargs=LOGIN, **LOGIN).master_for("mymaster")


@app.task(name="double")
def double(number):
    return 2 * number


@app.task(name="record", ignore_result=True, autoretry_for=(RedisError,), retry_backoff=True)
def record(number):
    master.sadd(KEY, number)


def submit(number):
    # A backlog would count as time without service.
    while master.llen("celery") > 3:
        time.sleep(0.02)
    record.delay(number)


if len(sys.argv) > 1:
    app.worker_main(["worker", "--concurrency", "2"])
else:
    assert double.delay(21).get(timeout=60) == 42
    produce(submit, (OperationalError, RedisError))
