"""A consumer group processes each order once, including those that a failed consumer left unacknowledged."""

from concurrent.futures import ThreadPoolExecutor

import redis
from support import redis_urls, same

ORDERS = 100
ABANDONED = 5
clients = [redis.from_url(url, decode_responses=True) for url in redis_urls()]
processed = []


def produce(numbers):
    for number in numbers:
        clients[number % 3].xadd("orders", {"number": number})


def process(client, entries):
    for entry_id, fields in entries:
        processed.append(int(fields["number"]))
        same(client.xack("orders", "billing", entry_id), 1, "acknowledged entries")


def consume(client, name):
    while len(processed) < ORDERS - ABANDONED:
        for _, entries in client.xreadgroup("billing", name, {"orders": ">"}, count=4, block=500):
            process(client, entries)


def pending():
    return clients[2].xpending("orders", "billing")["pending"]


clients[0].xgroup_create("orders", "billing", mkstream=True)
produce(range(ABANDONED))
clients[1].xreadgroup("billing", "failed", {"orders": ">"})
with ThreadPoolExecutor() as pool:
    consumers = pool.map(consume, clients, ["a", "b", "c"])
    produce(range(ABANDONED, ORDERS))
    list(consumers)

same(pending(), ABANDONED, "abandoned orders")
process(clients[2], clients[2].xautoclaim("orders", "billing", "c", min_idle_time=0)[1])
same(sorted(processed), list(range(ORDERS)), "processed orders")
same(pending(), 0, "pending orders")
