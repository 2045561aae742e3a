"""Checks the routes behind the dashboard on three nodes: key search and details, job counts and cluster pages."""

import base64
import http.client
import json
import os
import signal
import socket
import subprocess
import tempfile
from pathlib import Path
from urllib.parse import quote

import redis
from checked import passed, same

from cluster import Node, cli_bin, eventually, free_port

PASSWORD = "a-password-for-this-check"
WAIT_SECONDS = 60
# Each member's share of a list of clients or slow commands.
SHARE = 1_000 // 3


def ask(node, target, method="GET", body=None, user="default"):
    """Returns the status and the decoded JSON body."""
    connection = http.client.HTTPConnection(node.admin, timeout=WAIT_SECONDS)
    token = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
    data = body if body is None or isinstance(body, bytes) else json.dumps(body)
    connection.request(method, target, data, {"Authorization": f"Basic {token}"} if user else {})
    response = connection.getresponse()
    text = response.read()
    connection.close()
    return response.status, json.loads(text) if text else None


def get(node, target, user="default"):
    status, body = ask(node, target, user=user)
    same(status, 200, f"{target}: {body}")
    return body


def create(node, target, body, method="PUT"):
    status, reply = ask(node, target, method, body)
    same(status in (200, 201, 204), True, f"{target}: {status} {reply}")


def client(node, db=0):
    return redis.Redis(node.host, node.port, db, PASSWORD, socket_timeout=WAIT_SECONDS)


def wait(check, what):
    eventually(check, what, WAIT_SECONDS, 0.2)


def listed(node, query, user="default"):
    keys, cursor = [], ""
    while cursor is not None:
        page = get(node, f"/v1/kv?{query}&cursor={cursor}", user)
        keys, cursor = keys + page["keys"], page["cursor"]
    return keys


def names(keys):
    return sorted(key["key"] for key in keys)


def check_search(nodes):
    store = client(nodes[0])
    store.mset(dict.fromkeys(["user:1", "user:2", "user:10", "user:*", "shop:1:cart", "shop:2", "other:cart"], "v"))
    for pattern in ["user:*", "user:?", "user:[12]", "user:[^1]", r"user:\*", "*:cart", "user:", "*", "user:["]:
        expected = sorted(key.decode() for key in store.keys(pattern))
        same(names(listed(nodes[1], f"match={quote(pattern)}&limit=2")), expected, f"the keys that match {pattern}")
    same(names(listed(nodes[1], "match=user:?")), ["user:*", "user:1", "user:2"], "one wildcard character")
    same(listed(nodes[1], "prefix=user:*"), [{"key": "user:*", "path": "/v1/kv/user%3A%2A"}], "a prefix is literal")


def check_details(nodes):
    create(nodes[0], "/v1/keyspaces/strong", {"mode": "strong", "prefix": "k:strong:", "shards": 2, "history": True})
    create(nodes[0], "/v1/keyspaces/causal", {"mode": "causal", "prefix": "k:causal:"})
    create(nodes[0], "/v1/keyspaces/fixed", {"immutable": True, "prefix": "k:fixed:"})
    create(nodes[0], "/v1/keyspaces/causal3", {"mode": "causal", "db": 3, "prefix": "k:causal:"})
    for db in (0, 3):
        store = client(nodes[0], db)
        for key in ("k:string", "k:strong:a", "k:causal:a", "k:fixed:a"):
            store.set(key, "x" * (5_000 + db), ex=1_000)
        store.hset("k:hash", "f", "v")
        store.hset("k:strong:hash", "f", "v")
        store.rpush("k:list", "a")
        store.sadd("k:set", "a")
        store.zadd("k:zset", {"a": 1})
        store.xadd("k:stream", {"f": "v"})
        keys = listed(nodes[2], f"match=k:*&details=true&db={db}&limit=3")
        same(names(keys), sorted(key.decode() for key in store.keys("k:*")), f"the keys of database {db}")
        same(len(keys), 10, "one key of each kind")
        for key in keys:
            name, expires = key["key"], key["type"] == "string"
            same(key["type"], store.type(name).decode(), f"the type of {name}")
            same(5_000 < key["size"] < 10_000 if expires else 0 < key["size"] < 5_000, True, f"the size of {key}")
            same(0 < key["ttl_ms"] <= 1_000_000 if expires else key["ttl_ms"] is None, True, f"the expiry of {key}")

    # These keys share a partition, so pages end inside it.
    tagged = {f"{{tag}}{n}": "v" for n in range(50)}
    client(nodes[0], 3).mset(tagged)
    same(names(listed(nodes[1], "match=?tag*&db=3&limit=7")), sorted(tagged), "pages in another database")

    many = {f"many:{n}": "v" for n in range(1_500)} | {"many:large": "v" * 100_000}
    client(nodes[0]).mset(many)
    keys = listed(nodes[1], "match=many:*&details=true&limit=10000")
    same(names(keys), sorted(many), "a page of several batches")
    same(max(keys, key=lambda key: key["size"])["key"], "many:large", "the largest key")


def check_inspect(nodes):
    binary = quote(b"k:causal:\xff")
    for value in (b"first", b"\xff", b"x" * 5_000):
        create(nodes[0], f"/v1/kv/{binary}", value)
    key = get(nodes[1], f"/v1/inspect?key={binary}")
    values = [{"start": "x" * 4_096, "size": 5_000}, {"base64": "/w=="}, "first"]
    same([sibling["value"] for sibling in key["siblings"]], values, "the siblings of a binary key")
    same((key["keyspace"], key["has_history"]), ("causal", False), "a causal key")
    (sibling,) = get(nodes[1], "/v1/inspect?key=k:causal:a&db=3")["siblings"]
    same((sibling["size"], sibling["ttl_ms"] > 0), (5_003, True), "a sibling in another database")

    binary = quote(b"k:strong:\xff")
    for value in (b"one", b"two"):
        create(nodes[0], f"/v1/kv/{binary}", value)
    key = get(nodes[1], f"/v1/inspect?key={binary}")
    same((key["keyspace"], key["has_history"], key["siblings"]), ("strong", True, None), "a strong key")
    entries = get(nodes[1], f"/v1/history/{binary}?values=true")["entries"]
    same([entry["value"] for entry in entries], ["one", "two"], "the history of a binary key")
    same(get(nodes[1], "/v1/inspect?key=k:hash")["keyspace"], None, "a key outside the keyspaces")


def counts(scheduled=0, done=0, dead=0):
    return {"scheduled": scheduled, "running": 0, "done": done, "dead": dead, "missing": []}


def check_jobs(nodes):
    create(nodes[0], "/v1/routes/news", {"type": "publish", "channel": "news"})
    # The node answers this route's deliveries with 401.
    refusing = {"type": "http", "url": f"http://{nodes[0].admin}/v1/status", "retry": {"attempts": 1}}
    create(nodes[0], "/v1/routes/refusing", refusing)
    later, now = {"route": "news", "delay": "1h"}, {"route": "news", "delay": "0s"}
    jobs = [later] * 40 + [now] * 7 + [{"route": "refusing", "delay": "0s"}] * 3
    create(nodes[0], "/v1/jobs/shop:mail", jobs, "POST")
    create(nodes[0], "/v1/jobs/shop:mail%202", [later] * 20, "POST")
    wait(lambda: get(nodes[0], "/v1/job-counts") == counts(60, 7, 3), "the due jobs end")
    for node in nodes:
        same(get(node, "/v1/job-counts"), counts(60, 7, 3), "all jobs")
        same(get(node, "/v1/job-counts?collection=shop:mail"), counts(40, 7, 3), "one collection")
    same(get(nodes[1], "/v1/job-counts?collection=shop:mail%202"), counts(20), "a name with a space")
    same(get(nodes[1], "/v1/job-counts?collection=shop"), counts(), "a collection without jobs")


def check_cluster(nodes):
    stores = [client(node) for node in nodes]

    def busy_point():
        for store in stores:
            store.mget("user:1", "absent")
        page = get(nodes[0], "/v1/cluster")
        busy = [{it["at_ms"] for it in member["history"] if it["commands_per_s"]} for member in page["members"]]
        point = page["history"][-1] if page["history"] else {}
        return (page, point) if point.get("hit_rate") == 0.5 and all(point["at_ms"] in it for it in busy) else None

    found = []
    wait(lambda: found.append(busy_point()) or found[-1], "every member samples its traffic")
    page, point = found[-1]
    own = [it for member in page["members"] for it in member["history"] if it["at_ms"] == point["at_ms"]]
    same((point["members"], len(own), point["at_ms"] % page["interval_ms"]), (3, 3, 0), "aligned samples")
    for figure in ("commands_per_s", "memory_bytes", "resident_bytes"):
        same(0 < round(point[figure], 3) == round(sum(it[figure] for it in own), 3), True, f"the sum of {figure}")
    same(0 < point["p50_ms"] <= point["p99_ms"], True, f"the latency of {point}")
    same([member["keys"] > 1_500 for member in page["members"]], [True] * 3, "the keys of each member")
    newer = get(nodes[1], f"/v1/cluster?since={point['at_ms'] - 1}")["history"]
    same(newer[0]["at_ms"], point["at_ms"], "the first point after `since`")
    wait(lambda: get(nodes[2], "/v1/cluster")["problems"] == [], "a healthy cluster has no problems")


def by_member(node, target, user="default"):
    return {member["id"]: member for member in get(node, target, user)["members"]}


def check_clients(nodes):
    name = "<b>it's\\\"user=admin"
    store = redis.Redis(nodes[2].host, nodes[2].port, 3, PASSWORD, client_name=name, single_connection_client=True)
    store.client_setinfo("lib-name", "a-library")
    own = store.client_id()
    members = by_member(nodes[0], f"/v1/cluster/clients?contains={quote(name)}")
    same({id: member["total"] for id, member in members.items()}, {"n0": 0, "n1": 0, "n2": 1}, "the matching clients")
    (found,) = members["n2"]["entries"]
    expected = {"id": own, "name": name, "user": "default", "db": 3, "library": "a-library"}
    same({field: found[field] for field in expected}, expected, "a client of another member")
    same((found["last_command"], found["flags"]), ("client|id", "N"), "its state")

    crowd = [socket.create_connection((nodes[1].host, nodes[1].port)) for _ in range(SHARE + 7)]
    for connection in crowd:
        connection.sendall(f"HELLO 2 AUTH default {PASSWORD} SETNAME crowd/1\r\n".encode())
        connection.recv(1_000)
    member = by_member(nodes[0], "/v1/cluster/clients?contains=name=crowd/1")["n1"]
    ids = [entry["id"] for entry in member["entries"]]
    same((member["total"], len(ids), sorted(ids, reverse=True)), (SHARE + 7, SHARE, ids), "a member's share")
    same(member["entries"][0]["address"], "{}:{}".format(*crowd[-1].getsockname()), "the newest client")
    for connection in crowd:
        connection.close()


def check_slow_log(nodes):
    store = client(nodes[2])
    store.config_set("slowlog-max-len", 1_000, "slowlog-log-slower-than", 0)
    for _ in range(SHARE):
        store.exists("slow")
    store.set("slow", b"\xff")
    store.config_set("slowlog-log-slower-than", -1)
    members = by_member(nodes[0], "/v1/cluster/slowlog")
    same({id: member["error"] for id, member in members.items()}, dict.fromkeys(["n0", "n1", "n2"]), "all members")
    member, own = members["n2"], get(nodes[2], "/v1/slowlog")
    same((member["total"], member["threshold_us"]), (store.slowlog_len(), None), "the length and threshold")
    same(member["entries"], own["entries"][:SHARE], "a member's newest entries")
    same(["SET", "slow", {"base64": "/w=="}] in [it["command"] for it in member["entries"]], True, "binary arguments")


def check_admin_commands(node):
    """The lists are allowed exactly if the equivalent commands are."""
    for n, rules in enumerate(
        [
            "~* +@all -@dangerous",
            "~* +@all -@dangerous +info",
            "~* +@all -client -config",
            "~* +@all -slowlog|get",
            "+client|list",
            "+client|info +slowlog|len",
            "+slowlog +config|get",
            "(+slowlog|get)",
        ]
    ):
        user = f"user{n}"
        client(node).execute_command("ACL", "SETUSER", user, "on", f">{PASSWORD}", *rules.split())

        def may(*command, user=user):
            return client(node).execute_command("ACL", "DRYRUN", user, *command) in (b"OK", True)

        for targets, command in [
            (["/v1/cluster/clients", "/v1/cluster/%63lients"], ["CLIENT", "LIST"]),
            (["/v1/settings", "/v1/%73ettings"], ["CONFIG", "GET", "maxmemory"]),
            (["/v1/cluster/slowlog", "/v1/%63luster/slowlog"], ["SLOWLOG", "GET"]),
        ]:
            for target in targets:
                same(ask(node, target, user=user)[0], 200 if may(*command) else 403, f"{target} with {rules}")
        if may("SLOWLOG", "GET"):
            member = by_member(node, "/v1/cluster/slowlog", user)["n1"]
            same("threshold_us" in member, may("CONFIG", "GET", "*"), f"the threshold with {rules}")


def check_rights(node):
    admin = client(node)
    for name, rules in [("lister", ["~shop:*", "+scan", "+get"]), ("reader", ["~shop:*", "+@read", "+info"])]:
        admin.execute_command("ACL", "SETUSER", name, "on", f">{PASSWORD}", *rules)
    # The status for `shop` from the users file, and for the two run-time users.
    for target, expected in [
        ("/v1/kv?match=shop:*:cart", [200, 200, 200]),
        ("/v1/kv?match=shop:*&details=true", [200, 403, 200]),
        ("/v1/kv?match=*:cart", [403, 403, 403]),
        ("/v1/kv?match=shop*", [403, 403, 403]),
        ("/v1/kv?match=[so]hop:*", [403, 403, 403]),
        ("/v1/kv?prefix=shop:&match=*", [403, 403, 403]),
        ("/v1/kv?prefix=other:&match=shop:*", [400, 400, 400]),
        ("/v1/job-counts?collection=shop:mail", [200, 200, 200]),
        ("/v1/job-counts?collection=other", [403, 403, 403]),
        ("/v1/job-counts?collection=", [403, 403, 403]),
        ("/v1/job-count%73", [403, 403, 403]),
        ("/v1/cluster", [200, 403, 200]),
        ("/v1/cluster/clients", [403, 403, 403]),
        ("/v1/cluster/slowlog", [403, 403, 403]),
    ]:
        same([ask(node, target, user=user)[0] for user in ("shop", "lister", "reader")], expected, target)
        same(ask(node, target, user=None)[0], 401, f"{target} without credentials")
    same(names(listed(node, "match=shop:*:cart", "shop")), ["shop:1:cart"], "a restricted user's search")
    same(get(node, "/v1/job-counts?collection=shop:mail", "shop"), counts(40, 7, 3), "a restricted user's jobs")


def check_bad_input(node):
    for target in [
        "/v1/kv?prefix=a&match=b",
        "/v1/kv?match=%zz",
        "/v1/kv?match=a&match=b",
        "/v1/kv?details=yes",
        "/v1/job-counts?collection=a/b",
        "/v1/job-counts?collection=a%0Ab",
        "/v1/job-counts?collection=%ff",
        "/v1/job-counts?collection=" + "c" * 201,
        "/v1/job-counts?state=dead",
        "/v1/cluster?since=-1",
        "/v1/cluster?since=now",
        "/v1/cluster?member=n0",
        "/v1/cluster/clients?contains=%ff",
        "/v1/cluster/clients?limit=5",
        "/v1/cluster/slowlog?contains=a",
    ]:
        status, body = ask(node, target)
        same((status, body["error"]["code"]), (400, "bad_request"), target)


def check_failures(nodes):
    def errors():
        return {member["id"]: member["error"] for member in get(nodes[0], "/v1/cluster")["members"]}

    def problems():
        return {problem["message"]: problem for problem in get(nodes[0], "/v1/cluster")["problems"]}

    os.kill(nodes[2].pid, signal.SIGSTOP)
    same(errors()["n2"] in ("does not answer", "is down"), True, "a member that hangs")
    for target in ("/v1/cluster/clients", "/v1/cluster/slowlog"):
        members = by_member(nodes[0], target)
        same(members["n2"].pop("error") in ("does not answer", "is down"), True, f"{target} names that member")
        same((members["n2"], members["n1"]["error"]), ({"id": "n2", "total": None, "entries": []}, None), target)
    nodes[2].kill()
    wait(lambda: errors() == {"n0": None, "n1": None, "n2": "is down"}, "the member is down")
    wait(lambda: "is down" in [it["error"] for it in get(nodes[1], "/v1/cluster")["members"]], "both members know it")
    page = get(nodes[1], "/v1/cluster")
    same(page["problems"][0], {"severity": "error", "message": "`n2` is down", "nodes": []}, "the first problem")
    same({point["members"] for point in page["history"]} <= {1, 2}, True, "the history of the others")
    same(any(message.endswith("lack a copy") for message in problems()), True, "missing copies")
    wait(lambda: get(nodes[0], "/v1/job-counts") == counts(60, 7, 3), "the others count its jobs")
    wait(lambda: ask(nodes[0], "/v1/kv?match=k:*")[0] == 200, "the shards have leaders")
    same(all(key["size"] for key in listed(nodes[0], "match=k:*&details=true")), True, "details from the others")

    nodes[1].kill()
    wait(lambda: any(message.startswith("shard 0 of keyspace `strong`") for message in problems()), "a shard stops")


def main():
    nodes = []
    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        password, users = Path(folder, "password"), Path(folder, "users.toml")
        password.write_text(PASSWORD)
        command = [cli_bin(), "user", "shop", "--right", "read", "--keys", "shop:"]
        users.write_text(subprocess.run(command, input=PASSWORD, capture_output=True, text=True, check=True).stdout)
        options = ["--password-file", str(password), "--users-file", str(users), "--consistency", "all"]
        try:
            for name in ("n0", "n1", "n2"):
                own = [*options, "--node-id", name, "--data-dir", str(Path(folder, name))]
                port = free_port([node.port for node in nodes])
                nodes.append(Node([node.address for node in nodes[:1]], own, port, Path(folder, f"{name}.log")))

            def is_settled(node):
                page = get(node, "/v1/cluster")
                return len(page["members"]) == 3 and not page["problems"]

            wait(lambda: all(map(is_settled, nodes)), "the nodes meet")
            for check in (check_search, check_details, check_inspect, check_jobs, check_cluster):
                check(nodes)
            check_clients(nodes)
            check_slow_log(nodes)
            check_rights(nodes[0])
            check_admin_commands(nodes[0])
            check_bad_input(nodes[0])
            check_failures(nodes)
        finally:
            for node in nodes:
                node.kill()
    print(f"check_dashboard_api: {passed()}")


if __name__ == "__main__":
    main()
