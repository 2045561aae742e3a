"""Checks the `json` and `bf` clients of node-redis in both modes. IOREDIS names the directory that has the library."""

import json
import os
import subprocess
from pathlib import Path

from checked import passed, same
from strong_cluster import strong_mode

from cluster import cluster

EXPECTED = {
    "set": ["OK", None],
    "increment": [5],
    "append": [3],
    "filter": ["b2"],
    "keys": [["owner", "items"]],
    "pop": [{"sku": "c3"}],
    "mget": [["Ada"], None],
    "delete": 1,
    "document": {"items": [{"sku": "a1", "price": 5}, {"sku": "b2", "price": 12.5}], "paid": True},
    "add": [True, False],
    "insert": [False, True],
    "copy": [True, True, False],
    "info": [1000, 2],
}


def check(node):
    script = Path(__file__).with_name("stock_clients.mjs")
    results = json.loads(subprocess.check_output(["node", script, "modules", str(node.port)], timeout=60))
    same(results, [EXPECTED, EXPECTED], "node-redis in RESP2 and RESP3")


if "IOREDIS" not in os.environ:
    raise SystemExit("IOREDIS must name the directory that has node-redis")

with cluster(3) as nodes:
    check(nodes[1])
with strong_mode() as strong:
    check(strong.leader_first()[1])
print(passed())
