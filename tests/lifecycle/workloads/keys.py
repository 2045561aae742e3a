"""Strings, collections and JSON documents."""

import json
import time

import redis

from lifecycle.history import Period
from lifecycle.workloads.base import Workload

DAY_SECONDS = 86_400


class Sessions(Workload):
    """Small keys with a TTL. Each database has the same names and other values."""

    def __init__(self, seed, size, db):
        self.db = db
        super().__init__(seed, size)
        self.name += f" in database {db}"
        self.expires_at = int(time.time()) + DAY_SECONDS

    def put(self, item, value):
        return "SET", f"session:{item}", value, "EXAT", self.expires_at

    def delete(self, item):
        return "DEL", f"session:{item}"

    def read(self, client, items):
        keys = [f"session:{item}" for item in items]
        values, *expiry_times = client.pipeline([("MGET", *keys), *(("EXPIRETIME", key) for key in keys)], self.db)

        for key, expires_at in zip(keys, expiry_times, strict=True):
            is_absent = expires_at == -2
            assert is_absent or abs(expires_at - self.expires_at) <= 1, (
                f"{key} expires at {expires_at}, not {self.expires_at}"
            )
        return values

    def use(self, client):
        super().use(client)
        # These keep expiry running.
        client.request(lambda: client.pipeline([("SET", f"token:{self.version}", 1, "PX", 500)], self.db))


class LargeHashes(Workload):
    item_bytes = 800
    hashes = 4

    def put(self, item, value):
        return "HSET", f"stock:{item % self.hashes}", item, value

    def get(self, item):
        return "HGET", f"stock:{item % self.hashes}", item

    def delete(self, item):
        return "HDEL", f"stock:{item % self.hashes}", item


class Streams(Workload):
    item_bytes = 4_000
    appends = True
    streams = 8

    def put(self, item, value):
        return "XADD", f"events:{item % self.streams}", f"{item}-1", "event", value

    def get(self, item):
        return "XRANGE", f"events:{item % self.streams}", item, item

    def write(self, client, items, version):
        try:
            super().write(client, items, version)
        except redis.ResponseError as error:
            # The attempt before a reconnect may have added the entry.
            is_repeated = len(self.history.writes.get(items[0], ())) > 1
            if not (is_repeated and "equal or smaller" in str(error)):
                raise

    def read(self, client, items):
        def value(entries):
            [(_id, (_field, event))] = entries
            return event

        return [value(entries) if entries else None for entries in super().read(client, items)]


class LargeString(Workload):
    pause_seconds = 8
    delete_share = 0

    def __init__(self, seed, size):
        self.item_bytes = size
        super().__init__(seed, size)

    def put(self, item, value):
        return "SET", "model", value

    def get(self, item):
        return "GET", "model"


class JsonDocuments(Workload):
    item_bytes = 2_000

    def value(self, item, version):
        return {"id": item, "lines": [{"count": version}], "note": super().value(item, version).decode()}

    def put(self, item, value):
        return "JSON.SET", f"order:{item}", "$", json.dumps(value)

    def get(self, item):
        return "JSON.GET", f"order:{item}"

    def delete(self, item):
        return "JSON.DEL", f"order:{item}"

    def read(self, client, items):
        return [text and json.loads(text) for text in super().read(client, items)]


class Counter(Workload):
    """Each item is an increment. Unlike the other writes, it shows if it was applied twice."""

    appends = True

    def put(self, item, value):
        return "INCR", "visits"

    def check(self, client, items, period=None):
        period = period or Period(time.monotonic())
        count = int(client.call("GET", "visits") or 0)

        attempts = [write.period for writes in self.history.writes.values() for write in writes]
        acknowledged = sum(attempt.end <= period.start for attempt in attempts)
        sent = sum(attempt.start <= period.end for attempt in attempts)
        assert acknowledged <= count <= sent, f"the count is {count}, with {acknowledged} of {sent} acknowledged"
