"""Django keeps its cache and sessions in database 1 through django-redis."""

import redis
from django.conf import settings
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import caches
from support import in_parallel, redis_urls, same

backends = [{"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{url}/1"} for url in redis_urls()]
settings.configure(SECRET_KEY="test", CACHES=dict(zip(["default", "second", "third"], backends, strict=True)))
first, second, third = caches.all()

fruit = {"apples": 3, "pears": [1, 2], "plums": {"ripe": True}}
first.set_many(fruit, timeout=600)
same(second.get_many(fruit), fruit, "cached values")
assert 500 < second.ttl("pears") <= 600
same(third.add("apples", 0), False, "adding an existing key")
same(sorted(in_parallel(lambda cache: cache.incr("apples"), caches.all() * 4)), list(range(4, 16)), "increments")

with second.lock("report"):
    same(third.lock("report").acquire(blocking=False), False, "taking a held lock")

third.set_many({f"page_{number}": number for number in range(30)})
same(third.delete_pattern("page_*"), 30, "deleted pages")
same(sorted(third.keys("*")), sorted(fruit), "remaining keys")

session = SessionStore()
session["user"] = "alice"
session.save()
settings.SESSION_CACHE_ALIAS = "second"
same(SessionStore(session.session_key).get("user"), "alice", "the session on another node")

database_0 = redis.from_url(redis_urls()[0])
database_0.set("unrelated", "kept")
first.clear()
same(first.get_many(fruit), {}, "values after clearing the cache")
same(database_0.get("unrelated"), b"kept", "a key in another database")
