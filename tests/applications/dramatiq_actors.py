"""Two Dramatiq workers run immediate, delayed and retried messages."""

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from support import eventually, redis_urls, same

attempts, results = [], []


def square(number):
    attempts.append(number)
    if number == 0 and attempts.count(0) == 1:
        raise dramatiq.Retry(delay=100)
    results.append(number * number)


brokers = [RedisBroker(url=url) for url in redis_urls()]
actors = [dramatiq.actor(square, broker=broker) for broker in brokers]
workers = [dramatiq.Worker(broker) for broker in brokers[1:]]
for worker in workers:
    worker.start()
for n in range(30):
    actors[0].send(n)
actors[0].send_with_options(args=(30,), delay=500)
eventually(lambda: len(results) >= 31, "all messages are processed", 30)
brokers[0].join("default", timeout=30_000)
for worker in workers:
    worker.stop()
same(sorted(results), [n * n for n in range(31)], "results")
same(len(attempts), 32, "attempts")
