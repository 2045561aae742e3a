"""Writes to the master with redis-py, after a read from a replica."""

from producer import KEY, LOGIN, SENTINELS, produce
from redis import RedisError, Sentinel

sentinel = Sentinel(SENTINELS, sentinel_kwargs={"socket_timeout": 1, **LOGIN}, socket_timeout=1, **LOGIN)
master = sentinel.master_for("mymaster")
master.set("greeting", "hello")
assert len(sentinel.discover_slaves("mymaster")) == 2
assert sentinel.slave_for("mymaster").get("greeting") == b"hello"
produce(lambda number: master.sadd(KEY, number), RedisError)
