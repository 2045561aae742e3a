"""Two huey consumers run immediate, delayed and retried tasks. With a URL as its argument, this is a consumer."""

import sys

from huey import RedisHuey
from support import background, redis_urls, same

urls = redis_urls()
is_consumer = len(sys.argv) > 1
huey = RedisHuey("shop", url=sys.argv[1] if is_consumer else urls[0])


@huey.task()
def square(number):
    return number * number


@huey.task(retries=1, context=True)
def fail_once(task):
    if task.retries:
        raise RuntimeError("the first attempt fails")
    return "retried"


@huey.task()
def upper(text):
    return text.upper()


if is_consumer:
    huey.create_consumer().run()
else:
    with background(sys.executable, __file__, urls[1]), background(sys.executable, __file__, urls[2]):
        same(square.map(range(30)).get(blocking=True, timeout=30), [n * n for n in range(30)], "results")
        same(square.schedule((12,), delay=1).get(blocking=True, timeout=30), 144, "the delayed result")
        _, last = huey.enqueue(fail_once.s().then(upper))
        same(last.get(blocking=True, timeout=30), "RETRIED", "the result of the pipeline")
        same((huey.pending_count(), huey.scheduled_count()), (0, 0), "remaining tasks")
