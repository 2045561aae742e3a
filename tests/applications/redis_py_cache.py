"""redis-py's client-side cache serves repeated reads, and notices changes made through any node."""

import redis
from redis.cache import CacheConfig
from support import eventually, redis_urls, same

writers = [redis.from_url(url) for url in redis_urls()]
readers = [redis.from_url(url, protocol=3, cache_config=CacheConfig()) for url in redis_urls()]


def wait_for(expected, read=lambda reader: reader.get("price")):
    eventually(lambda: all(read(reader) == expected for reader in readers), f"all caches have {expected}")


def server_reads():
    return [writer.info("commandstats")["cmdstat_get"]["calls"] for writer in writers]


for price, writer in enumerate(writers * 3):
    writer.set("price", price)
    wait_for(b"%d" % price)
    writer.hset("product", "price", price)
    wait_for({b"price": b"%d" % price}, lambda reader: reader.hgetall("product"))

before = server_reads()
same({reader.get("price") for reader in readers * 100}, {b"8"}, "cached prices")
# A late invalidation may cause another read.
assert sum(server_reads()) - sum(before) < 30, "repeated reads reached the server"

writers[0].pexpire("price", 200)
wait_for(None)
writers[1].delete("product")
wait_for({}, lambda reader: reader.hgetall("product"))
