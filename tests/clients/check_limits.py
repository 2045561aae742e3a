"""One memory limit for all threads and kinds of data, and slow clients that must not hold up the others."""

import contextlib
import os
import resource
import socket
import time
from concurrent.futures import ThreadPoolExecutor

from checked import passed, same
from every_kind import errors, http, is_readable, send, upload
from resp import Connection, Refusal, command
from strong_cluster import strong_cluster
from webhooks import call

from cluster import cluster, eventually

MIB = 1 << 20


def used_memory(node):
    return node.metrics()["trellis_memory_bytes"]


def check_one_large_list():
    for eviction in ("lru", "none"):
        with cluster(1, "--threads", "8", "--max-memory", "32mb", "--eviction", eviction) as [node]:
            count = 32 * MIB * 9 // 10 // 1000
            writes = [["SET", f"session:{n}", n] for n in range(1000)] + [["LPUSH", "queue", "x" * 1000]] * count
            same(errors(send(node, writes)), set(), f"{eviction}: refused writes")
            same(send(node, [["DBSIZE"], ["LLEN", "queue"]]), [1001, count], f"{eviction}: keys and elements")
            replies = send(node, [["LPUSH", "queue", "x" * 1000]] * (count // 5))
            same({error.split()[0] for error in errors(replies)}, {"OOM"}, f"{eviction}: writes beyond the limit")
            count += sum(not isinstance(reply, Refusal) for reply in replies)
            refused = errors(send(node, [["SET", f"new:{n}", n] for n in range(1000)]))
            same(bool(refused), eviction == "none", f"{eviction}: new keys: {refused}")
            same(send(node, [["LLEN", "queue"]]), [count], f"{eviction}: the accepted elements")
            same(used_memory(node) <= 32 * MIB, True, f"{eviction}: {used_memory(node)} bytes used")


def check_queue_in_use_among_few_keys():
    with cluster(1, "--threads", "8", "--max-memory", "32mb") as [node]:
        send(node, [["RPUSH", "queue", "x" * 1000]] * 20_000)
        client = Connection(node.host, node.port)
        for n in range(150):
            client.ask("SET", f"page:{n}", "x" * 500_000)
            client.ask("RPUSH", "queue", n)
        same(client.ask("LLEN", "queue"), 20_150, "the queue's length")


def check_raft_log_with_a_stopped_follower():
    with strong_cluster("--max-memory", "16mb", prefix="s:") as group:
        leader = group.nodes[group.leader()]
        follower = (group.leader() + 1) % 3
        group.nodes[follower].kill()
        same(errors(send(leader, [["SET", f"s:{n % 50}", "x" * 10_000] for n in range(4000)])), set(), "refused writes")
        log_bytes = leader.metrics()["trellis_raft_log_bytes"]
        same(0 < log_bytes <= used_memory(leader) <= 16 * MIB, True, f"a log of {log_bytes} bytes")
        group.restart(follower)


def check_finished_jobs():
    with cluster(1, "--max-memory", "4mb") as [node]:
        route, job = {"type": "publish", "channel": "mail"}, {"route": "mail", "delay": "0s", "meta": "x" * 1000}
        call(node, "PUT", "/v1/routes/mail", **route)
        call(node, "PUT", "/v1/jobs/mail/later", route="mail", delay="1h")

        def listed(state):
            return len(call(node, "GET", f"/v1/jobs/mail?state={state}")["jobs"])

        for _ in range(20):
            same(http(node, "POST", "/v1/jobs/mail", [job] * 400)[0], 201, "new jobs")
            eventually(lambda: listed("scheduled") + listed("running") == 1, "the jobs are done", 30)
        same(listed("done") > 0, True, "recent jobs are kept")
        call(node, "PUT", "/v1/routes/mail", **route, retention={"done": "1ms"})
        eventually(lambda: listed("done") == 0, "the lower retention applies")
        same(call(node, "GET", "/v1/jobs/mail/later")["state"], "scheduled", "the job that waits")


def open_idle(stack, address, request):
    """Sends a request and reads nothing."""
    client = stack.enter_context(socket.socket())
    client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    host, port = address.rsplit(":", 1)
    client.connect((host, int(port)))
    client.sendall(request)


def check_slow_transfers():
    with cluster(1) as [node], contextlib.ExitStack() as stack:
        blob = upload(node, 16 * MIB)
        for _ in range(300):
            open_idle(stack, node.admin, f"GET /v1/blobs/{blob} HTTP/1.1\r\nHost: {node.admin}\r\n\r\n".encode())
        for _ in range(50):
            head = f"POST /v1/blobs HTTP/1.1\r\nHost: {node.admin}\r\nContent-Length: 9999\r\n\r\n"
            open_idle(stack, node.admin, head.encode() + b"x")
        same(http(node, "GET", "/health/live")[0], 200, "the liveness probe")
        same([is_readable(node, it) for it in (blob, upload(node, 3 * MIB))], [True] * 2, "other transfers")


def check_slow_uploads_store_each_byte_once():
    def slowly():
        for _ in range(20):
            time.sleep(0.25)
            yield os.urandom(100_000)

    with cluster(1, "--max-memory", "32mb") as [node], ThreadPoolExecutor(10) as pool:
        same({*pool.map(lambda _: http(node, "POST", "/v1/blobs", slowly())[0], range(10))}, {200}, "slow uploads")
        same(node.metrics()["trellis_blob_memory_bytes"] < 21_000_000, True, "the memory of 20 MB of blobs")


def check_unread_replies():
    with cluster(1, "--max-memory", "16mb") as [node], contextlib.ExitStack() as stack:
        client = Connection(node.host, node.port)
        client.ask("SET", "page", "x" * 200_000)
        for _ in range(100):
            open_idle(stack, node.address, command("GET", "page") * 200)
        eventually(lambda: node.metrics()["trellis_unread_reply_bytes"] > MIB, "replies pile up")
        same(len(client.ask("GET", "page")), 200_000, "a client that reads")
        eventually(lambda: node.metrics()["trellis_unread_reply_bytes"] <= 16 * MIB, "the budget holds")


resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
check_one_large_list()
check_queue_in_use_among_few_keys()
check_raft_log_with_a_stopped_follower()
check_finished_jobs()
check_slow_transfers()
check_slow_uploads_store_each_byte_once()
check_unread_replies()
print(passed())
