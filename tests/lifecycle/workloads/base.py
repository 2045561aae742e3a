"""Writes versions of numbered items, and checks each read against what was acknowledged."""

import random
import time

from lifecycle.history import History, Period

BATCH_BYTES = 500_000
SAMPLE_SHARE = 0.03


class Workload:
    """A workload on keys defines `put`, `get` and `delete`, which return a command. Others replace `write` and `read`.

    A wrong result raises `AssertionError`.
    """

    item_bytes = 300
    db = 0
    pause_seconds = 0.1
    # If true, each write adds an item. Otherwise it replaces or deletes one.
    appends = False
    delete_share = 0.1

    def __init__(self, seed, size=0):
        self.name = type(self).__name__
        self.seed = f"{seed}:{self.name}:{self.db}"
        self.random = random.Random(self.seed)
        self.filler = self.random.randbytes(self.item_bytes + 50_000).hex().encode()
        self.count = size // self.item_bytes
        self.history = History(self.count)
        self.version = 0

    def value(self, item, version):
        offset = (item * 31 + version) % 100_000
        return b"%d:%d:" % (item, version) + self.filler[offset : offset + self.item_bytes]

    def write(self, client, items, version):
        if version is None:
            commands = [self.delete(item) for item in items]
        else:
            commands = [self.put(item, self.value(item, version)) for item in items]
        client.pipeline(commands, self.db)

    def read(self, client, items):
        """The value of each item, or None."""
        return client.pipeline([self.get(item) for item in items], self.db)

    def load(self, client):
        for items in self.batches(range(self.count)):
            self.write(client, items, 0)

    def use(self, client):
        """One round of the application's requests."""
        written = self.write_next(client)
        items = {written, self.random.randrange(self.count)}
        client.request(lambda: self.check(client, list(items)))

    def write_next(self, client):
        self.version += 1
        version = self.version
        if self.appends:
            item = self.count
            self.count += 1
        else:
            item = self.random.randrange(self.count)
            if self.random.random() < self.delete_share:
                version = None

        def send():
            with self.history.writing(item, version):
                self.write(client, [item], version)

        client.request(send)
        return item

    def verify(self, client, is_complete=True, backup=None):
        """Checks all items, or the changed ones and a sample. A restored cluster needs the period of its `backup`."""
        items = range(self.count)
        if not is_complete:
            sample = self.random.sample(items, int(self.count * SAMPLE_SHARE))
            items = sorted({*sample, *self.history.writes})

        for batch in self.batches(items):
            self.check(client, batch, backup)

    def check(self, client, items, period=None):
        """Returns the version of each item."""
        period = period or Period(time.monotonic())
        values = self.read(client, items)
        return {item: self.version_of(item, value, period) for item, value in zip(items, values, strict=True)}

    def version_of(self, item, value, period):
        allowed = self.history.allowed(item, period)
        for version in allowed:
            expected = None if version is None else self.value(item, version)
            if value == expected:
                return version
        raise AssertionError(f"item {item} is {value!r:.60}, but its version must be one of {allowed}")

    def batches(self, items):
        size = max(1, BATCH_BYTES // self.item_bytes)
        return (items[start : start + size] for start in range(0, len(items), size))
