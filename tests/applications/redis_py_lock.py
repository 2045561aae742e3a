"""Three clients sell from one stock, and protect each read-modify-write with redis-py's Lock."""

import redis
from support import in_parallel, redis_urls, same


def sell(client):
    sold = []
    for _ in range(30):
        with client.lock("lock:stock", timeout=30) as lock:
            sold.append(int(client.get("stock")))
            lock.extend(5)
            client.set("stock", sold[-1] - 1)
    return sold


clients = [redis.from_url(url) for url in redis_urls()]
with clients[0].lock("lock:stock") as held:
    clients[0].set("stock", 90)
    same(held.owned(), True, "the holder owns the lock")
    same(clients[1].lock("lock:stock").acquire(blocking=False), False, "taking a held lock")
same(sorted(item for sold in in_parallel(sell, clients) for item in sold), list(range(1, 91)), "items sold")

same(clients[0].lock("lock:abandoned", timeout=0.2).acquire(), True, "taking a free lock")
same(clients[1].lock("lock:abandoned").acquire(blocking_timeout=10), True, "taking an expired lock")
