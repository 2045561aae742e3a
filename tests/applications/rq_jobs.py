"""Two RQ workers run immediate, dependent, scheduled and failing jobs."""

import sys
from datetime import timedelta

from redis import Redis
from rq import Queue, Retry, Worker
from support import background, eventually, redis_urls, same


def worker(url):
    return background(sys.executable, "-m", "rq.cli", "worker", "--with-scheduler", "--url", url)


def result(job):
    return job.latest_result(timeout=30).return_value


urls = redis_urls()
queue = Queue(connection=Redis.from_url(urls[0]))
with worker(urls[1]), worker(urls[2]):
    eventually(lambda: Worker.count(queue=queue) == 2, "both workers are registered", 60)
    jobs = [queue.enqueue(pow, n, 2) for n in range(20)]
    same([result(job) for job in jobs], [n * n for n in range(20)], "results")
    scheduled = queue.enqueue_in(timedelta(seconds=1), pow, 12, 2)
    same(result(queue.enqueue(pow, 13, 2, depends_on=scheduled)), 169, "the dependent result")
    same(scheduled.return_value(), 144, "the scheduled result")
    failing = queue.enqueue(divmod, 1, 0, retry=Retry(1))
    eventually(lambda: failing in queue.failed_job_registry, "the job fails after its retry", 30)
    same((queue.count, queue.finished_job_registry.count), (0, 22), "queued and finished jobs")
