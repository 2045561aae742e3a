"""The applications that use the cluster."""

from lifecycle.workloads.blobs import Blobs
from lifecycle.workloads.jobs import DueJobs, HookEvents, ScheduledJobs
from lifecycle.workloads.keys import Counter, JsonDocuments, LargeHashes, LargeString, Sessions, Streams
from lifecycle.workloads.search import Articles, Vectors


def all_workloads(megabytes, seed, receiver):
    """Each gets a share of the data."""
    percent = megabytes * 10_000
    return [
        Sessions(seed, 2 * percent, db=0),
        Sessions(seed, 2 * percent, db=1),
        Sessions(seed, 2 * percent, db=9),
        LargeHashes(seed, 30 * percent),
        Streams(seed, 45 * percent),
        LargeString(seed, percent),
        JsonDocuments(seed, 2 * percent),
        Counter(seed),
        Articles(seed, 7 * percent),
        Vectors(seed, percent),
        Blobs(seed, 8 * percent),
        ScheduledJobs(seed, percent // 5, receiver),
        DueJobs(seed, receiver),
        HookEvents(seed, receiver),
    ]
