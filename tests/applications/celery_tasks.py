"""Two Celery workers run groups, chords, delayed and retried tasks. With a URL and a name, this is a worker."""

import sys

from celery import Celery, chord, group
from redis import Redis
from support import background, eventually, redis_urls, same

urls = redis_urls()
is_worker = len(sys.argv) > 1
url = sys.argv[1] if is_worker else urls[0]
app = Celery("shop", broker=url, backend=url)


@app.task
def square(number):
    return number * number


@app.task
def total(numbers):
    return sum(numbers)


@app.task(bind=True)
def fail_once(task):
    if not task.request.retries:
        raise task.retry(countdown=0)
    return 7


if is_worker:
    app.worker_main(["worker", "--hostname", sys.argv[2]])
else:
    with background(sys.executable, __file__, urls[1], "a"), background(sys.executable, __file__, urls[2], "b"):
        eventually(lambda: len(app.control.ping(limit=2)) == 2, "both workers answer a broadcast", 60)
        same(group(square.s(n) for n in range(30))().get(timeout=30), [n * n for n in range(30)], "results")
        same(chord([square.s(3), square.s(4)])(total.s()).get(timeout=30), 25, "the result of the chord")
        same(square.apply_async((12,), countdown=1).get(timeout=30), 144, "the delayed result")
        same((fail_once.s() | square.s())().get(timeout=30), 49, "the result of the chain")
        client = Redis.from_url(url)
        eventually(lambda: not client.exists("celery", "unacked", "unacked_index"), "all tasks are acknowledged")
