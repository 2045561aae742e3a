"""Stores every kind of data that may not be evicted, and later checks that all of it is there."""

import hashlib
import itertools
import json
import os

from checked import same
from resp import Connection, Refusal, command
from webhooks import call, connect

KEYSPACES = {
    "kept": {"prefix": "k:", "evict": False},
    "strong": {"prefix": "s:", "mode": "strong"},
    "causal": {"prefix": "c:", "mode": "causal"},
    "immutable": {"prefix": "i:", "immutable": True},
}


def http(node, method, path, body=None):
    """Returns the status and the body, whatever the status is."""
    with connect(node) as connection:
        connection.request(method, path, json.dumps(body) if isinstance(body, dict | list) else body)
        response = connection.getresponse()
        return response.status, response.read()


def send(node, commands):
    """Returns the replies at quorum."""
    connection = Connection(node.host, node.port, 30)
    connection.ask("TRELLIS", "CONSISTENCY", "quorum")
    replies = connection.pipelined([command(*words) for words in commands], 100)
    connection.close()
    return replies


def errors(replies):
    return {str(reply) for reply in replies if isinstance(reply, Refusal)}


def upload(node, size):
    status, body = http(node, "POST", "/v1/blobs", os.urandom(size))
    same(status, 200, f"an upload: {body}")
    return json.loads(body)["hash"]


def is_readable(node, blob):
    status, body = http(node, "GET", f"/v1/blobs/{blob}")
    return status == 200 and hashlib.sha256(body).hexdigest() == blob


class EveryKind:
    def __init__(self, node):
        self.numbers, self.reads, self.paths, self.blobs = itertools.count(), [], [], []
        for name, rule in KEYSPACES.items():
            call(node, "PUT", f"/v1/keyspaces/{name}", **rule)
        call(node, "PUT", "/v1/routes/news", type="publish", channel="news")

    def add(self, node, count, blob_bytes=10_000):
        """Adds `count` items of each kind, and one hook. Every write must succeed."""
        writes = []
        for n in itertools.islice(self.numbers, count):
            value = b"%d" % n
            for write, read in [
                *((["SET", f"{prefix}:{n}", n], ["GET", f"{prefix}:{n}"]) for prefix in "ksci"),
                *((["HSET", f"{prefix}:hash{n % 5}", n, n], ["HGET", f"{prefix}:hash{n % 5}", n]) for prefix in "ks"),
                (["ZADD", f"k:zset{n % 5}", n, n], ["ZSCORE", f"k:zset{n % 5}", n]),
                (["RPUSH", f"k:list{n}", n], ["LINDEX", f"k:list{n}", 0]),
            ]:
                writes.append(write)
                self.reads.append((read, value))
            self.paths.append(f"/v1/jobs/later/{n}")
            call(node, "PUT", self.paths[-1], route="news", delay="1d")
            self.blobs.append(upload(node, blob_bytes))
        self.paths.append(f"/v1/hooks/hook{n}")
        call(node, "PUT", self.paths[-1], route="news", prefix=f"watched{n}:")
        same(errors(send(node, writes)), set(), "refused writes")

    def check(self, node, when):
        replies = send(node, [read for read, _ in self.reads])
        lost = [(read, reply) for (read, value), reply in zip(self.reads, replies, strict=True) if reply != value]
        same(lost, [], f"keys lost {when}")
        same([path for path in self.paths if http(node, "GET", path)[0] != 200], [], f"jobs and hooks lost {when}")
        same([blob for blob in self.blobs if not is_readable(node, blob)], [], f"blobs lost {when}")
