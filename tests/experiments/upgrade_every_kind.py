#!/usr/bin/env python3
"""Upgrades three nodes that hold every kind of data, while clients write every kind through each node at quorum.

It follows docs/guides/UPGRADE.md, and rolls one node back on the way. Every acknowledged write is then read through
every node, and again after one more restart: of all nodes at once with data directories, otherwise node by node.
"""

import argparse
import base64
import collections
import contextlib
import functools
import hashlib
import hmac
import itertools
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection, HTTPException
from pathlib import Path

import stage
from resp import Connection, Refusal
from stage import say
from webhooks import SECRET, Receiver, now_ms

from cluster import Node, eventually, free_port, met

VERIFIER = runpy.run_path(str(Path(__file__).resolve().parents[2] / "examples/verify_history.py"))
STEPS = [(1, "new"), (1, "old"), (1, "new"), (2, "new"), (0, "new")]
DAY_MS = 86_400_000
WAIT_SECONDS = 90


def cli(binary, *arguments):
    line = [Path(binary).with_name("trellis-cli"), *arguments]
    done = subprocess.run(line, capture_output=True, text=True, timeout=60, check=False)
    if done.returncode:
        raise Refusal(done.stderr.strip())
    return done.stdout.strip()


class Client:
    """Connections to one node. Every error reply raises Refusal, and nothing is retried."""

    def __init__(self, node):
        self.redis, self.admin = Connection(node.host, node.port, 30), HTTPConnection(node.admin, timeout=30)
        self.node, self.ask, self.chain = node, self.redis.ask, functools.cache(self.read_chain)

    def close(self):
        self.redis.close()
        self.admin.close()

    def ask_in(self, db, *words):
        self.ask("SELECT", db)
        reply = self.ask(*words)
        self.ask("SELECT", 0)
        return reply

    def refusal(self, *words):
        try:
            return self.ask(*words)
        except Refusal as refusal:
            return str(refusal).split()[0]

    def http(self, method, path, body=None, allowed=()):
        self.admin.request(method, path, body)
        response = self.admin.getresponse()
        reply = response.read()
        if response.status > 300 and response.status not in allowed:
            raise Refusal(f"{method} {path}: {response.status} {reply[:200]}")
        return response.status, reply

    def json(self, method, path, **fields):
        return json.loads(self.http(method, path, json.dumps(fields) if fields else None)[1])

    def memcached(self, request, lines):
        with socket.create_connection((self.node.host, self.node.memcached), 30) as connection:
            connection.sendall(request.encode())
            with connection.makefile() as replies:
                return [replies.readline().strip() for _ in range(lines)]

    def read_chain(self, key, signers=()):
        """Returns the values in a key's history, after verifying its hashes and signatures."""
        chain = self.json("GET", f"/v1/history/{key}?values=true&limit=1000")
        VERIFIER["verify"](chain, None, [bytes.fromhex(signer) for signer in signers])
        return [entry["value"] for entry in chain["entries"]]


def reads(*words):
    return lambda client: client.ask(*words)


def fields_of(path, *names):
    return lambda client: [record[name] for record in [client.json("GET", path)] for name in names]


class Data:
    """Each method in `kinds` makes writes that are unique to `tag`. After each acknowledged write it yields a read and
    the result that the read must have from then on. All clients add to the same collections."""

    def __init__(self, old, directory, on_disk):
        self.old, self.key_file = old, f"{directory}/signer.key"
        self.signer, self.later_ms = cli(old, "keygen", self.key_file), now_ms() + DAY_MS
        self.facts, self.deliveries, self.failures = [], set(), collections.Counter()
        self.keyspaces = {"kept": {"evict": False}, "causal": {"mode": "causal"}, "immutable": {"immutable": True}}
        self.kinds = [self.strings, self.containers, self.streams, self.expiry, self.databases, self.flags]
        self.kinds += [self.scripts, self.siblings, self.immutable, self.blobs, self.jobs, self.routes, self.events]
        self.kinds += [self.documents, self.filters]
        if on_disk:
            strong = {"mode": "strong"}
            self.keyspaces |= {"strong": strong | {"shards": 2}, "history": strong | {"history": True}}
            self.keyspaces["signed"] = strong | {"signers": [self.signer]}
            self.kinds += [self.strong, self.history, self.signed]

    def write(self, kind, client, tag):
        for read, expected in kind(client, tag):
            self.facts.append((f"{kind.__name__} {tag}", read, expected))

    def strings(self, client, tag, prefix=""):
        client.ask("SET", f"{prefix}string:{tag}", b"\0\xff" + tag.encode())
        yield reads("GET", f"{prefix}string:{tag}"), b"\0\xff" + tag.encode()
        # A change to a long string replicates as a delta.
        end = client.ask("APPEND", f"{prefix}log", tag.ljust(64))
        yield reads("GETRANGE", f"{prefix}log", end - 64, end - 1), tag.ljust(64).encode()
        client.ask("SET", f"{prefix}deleted:{tag}", tag)
        client.ask("DEL", f"{prefix}deleted:{tag}")
        yield reads("EXISTS", f"{prefix}deleted:{tag}"), 0

    def containers(self, client, tag, prefix="kept:"):
        client.ask("HSET", f"{prefix}hash", tag, tag)
        yield reads("HGET", f"{prefix}hash", tag), tag.encode()
        length = client.ask("RPUSH", f"{prefix}list", tag)
        yield reads("LPOS", f"{prefix}list", tag, "COUNT", 0), [length - 1]
        client.ask("SADD", f"{prefix}set", tag, f"removed:{tag}")
        client.ask("SREM", f"{prefix}set", f"removed:{tag}")
        yield reads("SMISMEMBER", f"{prefix}set", tag, f"removed:{tag}"), [1, 0]
        client.ask("ZADD", f"{prefix}zset", f"{length}.5", tag)
        yield reads("ZSCORE", f"{prefix}zset", tag), b"%d.5" % length
        client.ask("PFADD", f"{prefix}hll:{tag}", "a", "b", "c")
        yield reads("PFCOUNT", f"{prefix}hll:{tag}"), 3

    def streams(self, client, tag, prefix=""):
        key = f"{prefix}stream"
        entry = client.ask("XADD", key, "*", "tag", tag)
        yield reads("XRANGE", key, entry, entry), [[entry, [b"tag", tag.encode()]]]
        for _, [(taken, _)] in client.ask("XREADGROUP", "GROUP", "group", tag, "COUNT", 1, "STREAMS", key, ">"):
            yield lambda c: [row[0] for row in c.ask("XPENDING", key, "group", "-", "+", 9, tag)], [taken]

    def expiry(self, client, tag, prefix=""):
        client.ask("SET", f"{prefix}ttl:{tag}", tag, "PXAT", self.later_ms)
        yield reads("PEXPIRETIME", f"{prefix}ttl:{tag}"), self.later_ms
        client.ask("HSET", f"{prefix}fields", tag, tag)
        client.ask("HPEXPIREAT", f"{prefix}fields", self.later_ms, "FIELDS", 1, tag)
        yield reads("HPEXPIRETIME", f"{prefix}fields", "FIELDS", 1, tag), [self.later_ms]
        client.ask("SET", f"{prefix}expired:{tag}", tag, "PX", 500)
        yield reads("EXISTS", f"{prefix}expired:{tag}"), 0

    def documents(self, client, tag, prefix=""):
        key = f"{prefix}json:{tag}"
        client.ask("JSON.SET", key, "$", '{"numbers":[1]}')
        client.ask("JSON.ARRAPPEND", key, "$.numbers", 2)
        yield reads("JSON.GET", key), b'{"numbers":[1,2]}'

    def filters(self, client, tag, prefix=""):
        client.ask("BF.ADD", f"{prefix}bloom", tag)
        yield reads("BF.EXISTS", f"{prefix}bloom", tag), 1

    def databases(self, client, tag):
        client.ask_in(1, "SET", tag, tag)
        yield lambda c: (c.ask_in(1, "GET", tag), c.ask("GET", tag)), (tag.encode(), None)
        client.ask_in(15, "HSET", "hash", tag, tag)
        yield lambda c: c.ask_in(15, "HGET", "hash", tag), tag.encode()

    def flags(self, client, tag):
        if (reply := client.memcached(f"set item:{tag} 4000000000 0 2\r\nhi\r\n", 1)) != ["STORED"]:
            raise Refusal(reply)
        yield lambda c: c.memcached(f"get item:{tag}\r\n", 2), [f"VALUE item:{tag} 4000000000 2", "hi"]

    def scripts(self, client, tag, prefix=""):
        keys = [f"{prefix}{{{tag}}}:{name}" for name in "ab"]
        client.ask("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])", 2, *keys)
        yield reads("MGET", *keys), [b"1", b"1"]

    def siblings(self, client, tag):
        def read(c):
            siblings = c.json("GET", f"/v1/kv/causal:{tag}")["siblings"]
            return sorted(base64.b64decode(sibling["value_base64"]) for sibling in siblings)

        for value in ("eggs", "milk"):
            client.http("PUT", f"/v1/kv/causal:{tag}", value)
        yield read, [b"eggs", b"milk"]

    def immutable(self, client, tag):
        client.ask("SET", key := f"immutable:{tag}", tag)
        yield lambda c: (c.ask("GET", key), c.refusal("SET", key, "other")), (tag.encode(), "IMMUTABLE")

    def blobs(self, client, tag):
        content = os.urandom(3_000_000 if tag == "first" else 5000)
        digest = json.loads(client.http("POST", "/v1/blobs", content)[1])["hash"]
        yield lambda c: c.http("GET", f"/v1/blobs/{digest}")[1] == content, True

    def jobs(self, client, tag):
        names = "state", "delivery_id", "trigger_ms", "meta"
        for name, when in [("pending", {"delay": "1d"}), ("cron", {"cron": "0 0 29 2 *", "timezone": "Asia/Tokyo"})]:
            job = client.json("PUT", path := f"/v1/jobs/{name}/{tag}", route="receiver", meta=[tag], **when)
            yield fields_of(path, *names), [job[name] for name in names]
        client.json("PUT", f"/v1/jobs/firing/{tag}", route="receiver", delay="2s", meta={"key": f"job:{tag}"})
        self.deliveries.add(f"job:{tag}")
        yield fields_of(f"/v1/jobs/firing/{tag}", "state"), ["done"]
        client.json("PUT", f"/v1/jobs/dead/{tag}", route="refusing", delay="1s", meta={"key": f"dead:{tag}"})
        yield fields_of(f"/v1/jobs/dead/{tag}", "state"), ["dead"]
        client.json("PUT", f"/v1/jobs/cancelled/{tag}", route="receiver", delay="1d")
        client.json("DELETE", f"/v1/jobs/cancelled/{tag}")
        yield lambda c: c.http("GET", f"/v1/jobs/cancelled/{tag}", allowed=[404])[0], 404

    def routes(self, client, tag):
        client.json("PUT", f"/v1/routes/{tag}", type="publish", channel=tag)
        yield fields_of(f"/v1/routes/{tag}", "channel"), [tag]

    def events(self, client, tag, hook="first"):
        client.ask("SET", key := f"hook:{hook}:{tag}", tag)
        self.deliveries.add(key)
        yield reads("GET", key), tag.encode()

    def hooks(self, client, tag):
        """Not in `kinds`, because a cluster has at most 64 hooks."""
        client.json("PUT", f"/v1/hooks/{tag}", route="receiver", prefix=f"hook:{tag}:")
        yield fields_of(f"/v1/hooks/{tag}", "prefix"), [f"hook:{tag}:"]
        yield from self.events(client, "own", tag)

    def strong(self, client, tag):
        kinds = (self.strings, self.containers, self.streams, self.expiry, self.scripts, self.documents, self.filters)
        for kind in kinds:
            yield from kind(client, tag, "strong:")

    def history(self, client, tag):
        client.ask("SET", key := f"history:{client.node.port}", tag)
        yield lambda c: c.chain(key).count(tag), 1

    def signed(self, client, tag):
        cli(self.old, client.node.address, "put", key := f"signed:{client.node.port}", tag, "--sign", self.key_file)
        yield lambda c: (c.chain(key, (self.signer,)).count(tag), c.refusal("DEL", key)), (1, "SIGNATURE")

    def create(self, client, receiver_url, refusing_url):
        for name, rule in self.keyspaces.items():
            client.json("PUT", f"/v1/keyspaces/{name}", prefix=f"{name}:", **rule)
        client.json("PUT", "/v1/routes/receiver", type="http", url=receiver_url, secret=SECRET)
        client.json("PUT", "/v1/routes/refusing", type="http", url=refusing_url, retry={"attempts": 1})
        client.json("PUT", "/v1/jobs/cron/tick", route="receiver", cron="* * * * * *", missed="all")
        for key in ("stream", "strong:stream"):
            client.ask("XGROUP", "CREATE", key, "group", "$", "MKSTREAM")
        for kind in (self.hooks, *self.kinds):
            self.write(kind, client, "first")

    def wrong(self, node):
        """Returns the acknowledged writes that the node does not show."""
        wrong = []
        for facts in (self.facts[start : start + 1000] for start in range(0, len(self.facts), 1000)):
            with contextlib.closing(Client(node)) as client:
                for what, read, expected in facts:
                    try:
                        got = read(client)
                    except (Refusal, KeyError, ValueError, VERIFIER["BrokenChainError"]) as error:
                        got = error
                    if got != expected:
                        wrong.append(f"{what} through {node.address}: {got!r:.200}, expected {expected!r}")
        return wrong


class Writer:
    """Writes each kind in turn through one node, and counts the complete writes of each kind."""

    def __init__(self, data, nodes, index):
        self.data, self.nodes, self.index, self.counts = data, nodes, index, dict.fromkeys(data.kinds, 0)

    def run(self, stopped):
        for number, kind in enumerate(itertools.cycle(self.data.kinds)):
            if stopped.wait(0.03):
                return
            try:
                with contextlib.closing(Client(self.nodes[self.index])) as client:
                    self.data.write(kind, client, f"{self.index}-{number}")
                self.counts[kind] += 1
            except Refusal as refusal:
                self.data.failures[f"{kind.__name__}: {refusal}"] += 1
            except (OSError, HTTPException):
                pass  # The node is restarting.

    def wait_for_every_kind(self, before):
        what = f"every kind is written through node {self.index}"
        eventually(lambda: all(self.counts[kind] > count + 1 for kind, count in before.items()), what, WAIT_SECONDS)


class Inbox:
    """What the receiver got: the payloads' keys and the times of the cron job `tick`."""

    def __init__(self, receiver):
        self.receiver, self.ids, self.ticks, self.wrong = receiver, collections.defaultdict(set), set(), []

    def has(self, keys, tick_ms=0):
        for delivery in self.receiver.take():
            headers = delivery.headers
            signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + delivery.body
            mac = hmac.digest(base64.b64decode(SECRET.removeprefix("whsec_")), signed, hashlib.sha256)
            if headers["webhook-signature"] != "v1," + base64.b64encode(mac).decode():
                self.wrong.append(f"bad signature on {delivery.body}")
            if headers["trellis-job"] == "tick":
                self.ticks.add(int(headers["trellis-trigger-ms"]))
            else:
                self.ids[json.loads(delivery.body)["key"]].add(headers["webhook-id"])
        return keys <= self.ids.keys() and max(self.ticks, default=0) >= tick_ms

    def verify(self, keys):
        tick_ms = now_ms() + 2000
        with contextlib.suppress(AssertionError):
            eventually(lambda: self.has(keys, tick_ms), "deliveries", WAIT_SECONDS, 0.2)
        wrong = self.wrong + [f"{key} was not delivered" for key in keys - self.ids.keys()]
        wrong += [f"{key} has several IDs" for key, ids in self.ids.items() if key.startswith("job:") and len(ids) > 1]
        wrong += [f"no cron run at {ms}" for ms in range(min(self.ticks), tick_ms, 1000) if ms not in self.ticks]
        report(f"{len(keys)} jobs and hook events, {len(self.ticks)} cron runs", wrong)


def report(what, wrong):
    say(f"  {what}", "; ".join([f"{len(wrong)} lost or wrong", *wrong[:5]]), "0", not wrong)


def wait_until_ready(nodes):
    eventually(lambda: all(met(node, nodes) for node in nodes), "all nodes are ready", WAIT_SECONDS, 0.1)


def restart(nodes, index, binary):
    """Waits only for what the guide asks: the node is safe to stop before, and ready afterwards."""
    node = nodes[index]
    eventually(lambda: node.status(10)["safe_to_stop"], f"node {index} is safe to stop", WAIT_SECONDS, 0.1)
    assert node.stop() == 0, node.log_tail()
    os.environ["TRELLIS_BIN"] = binary
    nodes[index] = node.again(node.seeds)
    eventually(nodes[index].ready, f"node {index} is ready", WAIT_SECONDS, 0.1)


def upgrade_under_load(nodes, data, binaries):
    writers, stopped = [Writer(data, nodes, index) for index in range(len(nodes))], threading.Event()

    def write_every_kind(tag):
        for writer, before in [(writer, dict(writer.counts)) for writer in writers]:
            writer.wait_for_every_kind(before)
        with contextlib.closing(Client(nodes[1])) as client:
            data.write(data.hooks, client, tag)

    with ThreadPoolExecutor(len(writers)) as pool:
        tasks = [pool.submit(writer.run, stopped) for writer in writers]
        try:
            write_every_kind("old")
            for step, (index, version) in enumerate(STEPS):
                restart(nodes, index, binaries[version])
                write_every_kind(f"step{step}")
                say(f"  node {index} runs the {version} version", f"{len(data.facts)} writes acknowledged so far")
        finally:
            stopped.set()
            for failure, count in data.failures.most_common(5):
                say("  error reply", f"{count} x {failure}")
            for task in tasks:
                task.result()


def restart_again(nodes, binary, on_disk):
    if on_disk:
        assert [node.stop() for node in nodes] == [0] * len(nodes)
    for index, node in enumerate(nodes):
        if on_disk:
            nodes[index] = node.again(node.seeds)
        else:
            restart(nodes, index, binary)


def verify(nodes, data, inbox, when):
    def settled(client):
        states = itertools.product(("firing", "dead"), ("scheduled", "running"))
        return not any(client.json("GET", f"/v1/jobs/{name}?state={state}")["jobs"] for name, state in states)

    wait_until_ready(nodes)
    inbox.verify(data.deliveries)
    with contextlib.closing(Client(nodes[0])) as client:
        eventually(lambda: settled(client), "all due jobs finish", WAIT_SECONDS, 0.2)
    with ThreadPoolExecutor(len(nodes)) as pool:
        report(f"{len(data.facts)} writes {when}", [line for lines in pool.map(data.wrong, nodes) for line in lines])


def retry_dead_job(node, inbox):
    """A job that died on the old version is delivered by the new one, under the same ID."""
    with contextlib.closing(Client(node)) as client:
        expected = {client.json("GET", "/v1/jobs/dead/first")["delivery_id"]}
        client.json("PUT", "/v1/routes/refusing", type="http", url=inbox.receiver.url, secret=SECRET)
        client.json("POST", "/v1/jobs/dead/first/retry")
    eventually(lambda: inbox.has({"dead:first"}), "the retried job arrives", WAIT_SECONDS, 0.2)
    report("a dead job is retried", inbox.wrong + list(inbox.ids["dead:first"] ^ expected))


def upgrade(binaries, on_disk):
    say("with data directories" if on_disk else "memory only, so without strong keyspaces")
    os.environ["TRELLIS_BIN"] = binaries["old"]
    nodes, ports = [], []
    with tempfile.TemporaryDirectory() as directory, Receiver() as receiver, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))  # It never listens, so deliveries to it fail.
        data, inbox = Data(binaries["old"], directory, on_disk), Inbox(receiver)
        try:
            for index in range(3):
                ports.append(free_port(ports))
                flags = ["--consistency", "quorum", "--memcached-port", "0", "--max-memory", "512mb"]
                flags += ["--data-dir", f"{directory}/{index}"] if on_disk else []
                seeds = [node.address for node in nodes[:1]]
                nodes.append(Node(seeds, flags, ports[-1], f"{directory}/{index}.log"))
            for node in nodes:
                node.seeds = [other.address for other in nodes]
                node.options.append("--require-join")
            wait_until_ready(nodes)
            with contextlib.closing(Client(nodes[0])) as client:
                data.create(client, receiver.url, f"http://127.0.0.1:{refusing.getsockname()[1]}/")
            upgrade_under_load(nodes, data, binaries)
            verify(nodes, data, inbox, "after the upgrade")
            restart_again(nodes, binaries["new"], on_disk)
            verify(nodes, data, inbox, "after another restart")
            retry_dead_job(nodes[0], inbox)
        except (AssertionError, OSError, HTTPException, Refusal) as error:
            raise AssertionError("\n".join([repr(error), *(node.log_tail() for node in nodes)])) from error
        finally:
            for node in nodes:
                node.kill()


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    for version in ("old", "new"):
        parser.add_argument(f"--{version}", required=True, help=f"the {version} trellis, with trellis-cli beside it")
    binaries = vars(parser.parse_args())
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    for on_disk in (True, False):
        stage.part(upgrade, binaries, on_disk)
    stage.finish()


if __name__ == "__main__":
    main()
