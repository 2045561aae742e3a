"""Checks that cluster clients count every key once, with and without replica reads, at replication factors 1 to 3.

node-redis and ioredis run if IOREDIS names a directory that has both in `node_modules`.
"""

import json
import subprocess
from pathlib import Path

import redis
from checked import passed, same, skipped
from redis.cluster import LoadBalancingStrategy, RedisCluster
from workload_ioredis import available

from cluster import cluster, eventually

KEYS = [f"key:{i}".encode() for i in range(100)]


def redis_py_totals(node, **options):
    with RedisCluster(node.host, node.port, **options) as client:
        return [
            client.dbsize(target_nodes=client.PRIMARIES),
            len(client.keys(target_nodes=client.PRIMARIES)),
            len(list(client.scan_iter())),
            sum(client.get(key) == key for key in KEYS),
        ]


def check(copies):
    with cluster(3, "--replication-factor", str(copies), "--consistency", "all") as nodes:
        node = nodes[0]
        plain = redis.Redis(node.host, node.port)
        eventually(lambda: b"cluster_size:3" in plain.execute_command("CLUSTER", "INFO"), "three coordinators", 30)
        plain.mset({key: key for key in KEYS})
        round_robin = LoadBalancingStrategy.ROUND_ROBIN
        totals = {
            "redis-py cluster": redis_py_totals(node),
            "redis-py cluster with replicas": redis_py_totals(node, load_balancing_strategy=round_robin),
        }
        if available():
            script = Path(__file__).with_name("stock_clients.mjs")
            totals |= json.loads(subprocess.check_output(["node", script, "totals", str(node.port)], timeout=60))
        for client, counts in totals.items():
            same(counts, [len(KEYS)] * 4, f"DBSIZE, KEYS, SCAN and GET of {client}, replication factor {copies}")


if __name__ == "__main__":
    if not available():
        skipped("node-redis and ioredis are not checked: node or IOREDIS is missing")
    for factor in (3, 2, 1):
        check(factor)
    print(passed())
