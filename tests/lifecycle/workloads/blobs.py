"""Blobs over HTTP."""

import hashlib
import random

from lifecycle.workloads.base import Workload


class Blobs(Workload):
    item_bytes = 2_000_000
    appends = True
    pause_seconds = 1

    def value(self, item, version):
        # Later uploads are smaller, so that the size of the data does not depend on the length of the run.
        size = self.item_bytes if item < self.history.loaded else 50_000
        return random.Random(f"{self.seed}:{item}").randbytes(size)

    def write(self, client, items, version):
        for item in items:
            client.http("POST", "/v1/blobs", self.value(item, version))

    def read(self, client, items):
        hashes = (hashlib.sha256(self.value(item, 0)).hexdigest() for item in items)
        return [client.http("GET", f"/v1/blobs/{digest}") for digest in hashes]
