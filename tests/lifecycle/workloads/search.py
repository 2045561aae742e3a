"""Hashes in a text index and a vector index."""

import random
import struct

from lifecycle.workloads.base import Workload

QUERIES = 100


class Indexed(Workload):
    """A subclass has an `index`, its `field_type`, and a `search` for one version of one item."""

    # The share of queries that may miss their document.
    miss_share = 0

    def key(self, item):
        return f"{self.index}:{item}".encode()

    def put(self, item, value):
        return "HSET", self.key(item), "content", value

    def get(self, item):
        return "HGET", self.key(item), "content"

    def delete(self, item):
        return "DEL", self.key(item)

    def load(self, client):
        client.call("FT.CREATE", self.index, "PREFIX", 1, f"{self.index}:", "SCHEMA", "content", *self.field_type)
        super().load(client)

    def num_docs(self, client):
        info = client.call("FT.INFO", self.index)
        return int(info[info.index(b"num_docs") + 1])

    def use(self, client):
        super().use(client)

        unchanged = self.count - len(self.history.writes)
        num_docs = client.request(lambda: self.num_docs(client))
        assert num_docs >= unchanged, f"num_docs is {num_docs} of at least {unchanged}"

        item = self.random.randrange(self.count)
        keys = client.request(lambda: self.search(client, item, 0))
        if item not in self.history.writes and not self.miss_share:
            assert keys == [self.key(item)], f"the search for item {item} finds {keys}"

    def verify(self, client, is_complete=True, backup=None):
        super().verify(client, is_complete, backup)
        changed = self.check(client, list(self.history.writes), backup)

        documents = self.count - list(changed.values()).count(None)
        (total,) = client.call("FT.SEARCH", self.index, "*", "LIMIT", 0, 0)
        assert total == documents, f"a search finds {total} of {documents} documents"
        num_docs = self.num_docs(client)
        assert num_docs == documents, f"FT.INFO counts {num_docs} documents, and a search {total}"

        items = list(changed)[-QUERIES:] + self.random.choices(range(self.count), k=QUERIES)
        missed = []
        for item in items:
            version = changed.get(item, 0)
            if version != 0:
                assert not self.search(client, item, 0), f"a search finds the former value of item {item}"
            if version is not None and self.search(client, item, version) != [self.key(item)]:
                missed.append(item)
        assert len(missed) <= self.miss_share * len(items), f"searches miss the items {missed}"


class Articles(Indexed):
    index = "articles"
    field_type = ("TEXT",)
    item_bytes = 2_000

    def __init__(self, seed, size):
        super().__init__(seed, size)
        words = ["".join(self.random.choices("abcdefghiklmnoprstu", k=7)) for _ in range(30_000)]
        self.filler = " ".join(self.random.choices(words, k=self.item_bytes + 100_000)).encode()

    def value(self, item, version):
        return f"item{item}version{version} ".encode() + super().value(item, version)

    def search(self, client, item, version):
        _total, *keys = client.call("FT.SEARCH", self.index, f"item{item}version{version}", "NOCONTENT")
        return keys


class Vectors(Indexed):
    index = "vectors"
    dimensions = 128
    field_type = ("VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", dimensions, "DISTANCE_METRIC", "L2")
    item_bytes = 4 * dimensions
    pause_seconds = 0.2
    miss_share = 0.05

    def value(self, item, version):
        coordinates = random.Random(f"{self.seed}:{item}:{version}").randbytes(self.dimensions)
        return struct.pack(f"<{self.dimensions}f", *coordinates)

    def search(self, client, item, version):
        """The nearest document, if it has this very vector."""
        query = ("*=>[KNN 1 @content $vector EF_RUNTIME 200 AS distance]", "RETURN", 1, "distance")
        parameters = ("PARAMS", 2, "vector", self.value(item, version), "DIALECT", 2)
        _total, key, (_name, distance) = client.call("FT.SEARCH", self.index, *query, *parameters)
        return [key] if float(distance) < 1 else []
