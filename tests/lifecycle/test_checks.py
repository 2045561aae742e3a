"""The checks of the lifecycle test accept a sound cluster, and notice each kind of damage."""

import hashlib
import time

import pytest
from harness import MODES
from harness.local import local_cluster
from harness.waiting import HANG_SECONDS

from lifecycle.client import Client
from lifecycle.history import History, Period
from lifecycle.workloads import all_workloads
from lifecycle.workloads.jobs import receiving

pytestmark = pytest.mark.quick


def test_a_read_may_return_only_the_last_acknowledged_write_or_one_that_overlaps_it():
    history = History(loaded=1)
    before = time.monotonic()
    with pytest.raises(TimeoutError), history.writing(0, "unknown"):
        raise TimeoutError
    with history.writing(0, "replaced"):
        pass
    with history.writing(0, "last"):
        pass
    after = time.monotonic()

    assert history.allowed(0, Period(0, before)) == {0}
    assert history.allowed(0, Period(before, after)) == {0, "unknown", "replaced", "last"}
    assert history.allowed(0, Period(after)) == {"unknown", "last"}
    assert history.allowed(1, Period(after)) == {None}


def delete_blob(client, blobs):
    client.http("DELETE", "/v1/blobs/" + hashlib.sha256(blobs.value(0, 0)).hexdigest())


def lose_delivery(client, workload):
    workload.delivery_seconds = 0
    del workload.receiver.delivered[f"{workload.name}:0"]


def index_another_field(client, articles):
    client.call("FT.DROPINDEX", "articles")
    client.call("FT.CREATE", "articles", "PREFIX", 1, "articles:", "SCHEMA", "title", "TEXT")


DAMAGE = {
    "Sessions in database 0": lambda client, _: client.pipeline(("PERSIST", f"session:{item}") for item in range(20)),
    "Sessions in database 1": lambda client, _: client.redis(1).flushdb(),
    "Sessions in database 9": lambda client, _: client.redis(9).append("session:0", "x"),
    "LargeHashes": lambda client, _: client.call("DEL", "stock:3"),
    "Streams": lambda client, _: client.call("XDEL", "events:1", "1-1"),
    "LargeString": lambda client, workload: workload.write(client, [0], version=0),
    "JsonDocuments": lambda client, _: client.call("JSON.SET", "order:0", "$", "{}"),
    "Counter": lambda client, _: client.call("INCR", "visits"),
    "Articles": index_another_field,
    "Vectors": lambda client, workload: workload.write(client, [workload.count], version=0),
    "Blobs": delete_blob,
    "ScheduledJobs": lambda client, workload: workload.write(client, [0], version=999),
    "DueJobs": lose_delivery,
    "HookEvents": lose_delivery,
}


@pytest.mark.parametrize("mode", MODES)
def test_each_workload_notices_damage(tmp_path, mode):
    with local_cluster(tmp_path, mode, "--consistency", "quorum") as cluster, receiving("127.0.0.1") as receiver:
        client = Client(cluster, HANG_SECONDS)
        for workload in all_workloads(megabytes=1, seed=1, receiver=receiver):
            workload.load(client)
            for _ in range(5):
                workload.use(client)
            workload.verify(client)

            DAMAGE[workload.name](client, workload)
            with pytest.raises(AssertionError):
                workload.verify(client)
