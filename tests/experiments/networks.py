"""Clusters with TLS on real networks: broken links, blocked UDP, NAT, changing addresses and distant sites.

Needs root, iproute2, nftables and conntrack. All traffic stays in network namespaces that the script creates.
"""

import collections
import contextlib
import http.client
import multiprocessing
import os
import ssl
import subprocess
import sys
import threading
import time

import netns
import redis
import stage
from sites import PORT, Site, behind_nat, distant, firewall, run
from stage import percentile, say

from cluster import eventually

KEYS = 12


class Load:
    """Clients that increment shared counters through each of `nodes`, at every level and in a strong keyspace."""

    def __init__(self, site, nodes, levels=("one", "quorum", "all", "strong")):
        self.site, self.nodes, self.levels, self.name = site, nodes, levels, time.monotonic_ns()
        self.stop, self.errors, self.replies = threading.Event(), [], collections.defaultdict(list)

    def __enter__(self):
        self.threads = [
            threading.Thread(target=self.work, args=(n, level)) for n in self.nodes for level in self.levels
        ]
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self.stop.set()
        for thread in self.threads:
            thread.join()

    def work(self, n, level):
        client, turn = self.site.client(n, "quorum" if level == "strong" else level), 0
        while not self.stop.wait(0.005):
            turn += 1
            key = f"{'s:' * (level == 'strong')}{level}:{self.name}:{turn % KEYS}"
            try:
                self.replies[key].append(client.incr(key))
            except redis.RedisError as error:
                self.errors.append(f"n{n} at {level}: {error}")

    def report(self, what, allows_errors=False):
        """An increment that was lost shows as a repeated reply, or as a counter below its highest reply."""
        reader = self.site.client(self.nodes[0], "quorum")
        repeated = sum(len(replies) - len(set(replies)) for replies in self.replies.values())
        lost = repeated + sum(
            max(0, max(replies, default=0) - int(reader.get(key) or 0)) for key, replies in self.replies.items()
        )
        count, errors = sum(map(len, self.replies.values())), len(self.errors)
        held = count > 0 and lost == 0 and (allows_errors or errors == 0)
        goal = "none lost" if allows_errors else "none lost, no error"
        say(what, f"{count} increments, {lost} lost, {errors} errors {self.errors[:1] or ''}", goal, held)


def serve(site, what, nodes=(0, 1, 2), seconds=4, **options):
    with Load(site, nodes, **options) as load:
        time.sleep(seconds)
    load.report(what)


def await_path(site, n, other, path):
    return eventually(lambda: site.member(n, other).get("path") == path, f"n{n} reaches n{other}: {path}", 20, 0.05)


def broken_links(network):
    a, b, c = map(network.address, range(3))
    faults = [
        ("link broken", "relayed", [f"ip saddr {a} ip daddr {b} drop", f"ip saddr {b} ip daddr {a} drop"]),
        ("link broken one way", "relayed", [f"ip saddr {a} ip daddr {b} drop"]),
        ("new connections rejected", "reversed", [f"ip saddr {a} ip daddr {b} th dport {PORT} reject"]),
        ("UDP blocked everywhere", "direct", ["meta l4proto udp drop"]),
    ]
    with Site(network) as site:
        for n in range(3):
            site.start(n)
        site.await_complete()
        site.create_strong_keyspace()
        for name, path, rules in faults:
            with contextlib.ExitStack() as stack:
                with firewall(*rules):
                    took = await_path(site, 0, 1, path)
                    say(f"{name}: path is {path} after", f"{took:.1f} s", "3 s", took <= 3)
                    time.sleep(max(0, 3 - took))
                    load = stack.enter_context(Load(site, range(3)))
                    time.sleep(6)
                await_path(site, 0, 1, "direct")
                time.sleep(3)
            load.report(f"{name}: from 3 s on, and while it heals")
        say("members declared down", site.logs().count("state=Down"), "0", "state=Down" not in site.logs())
        with firewall(f"ip saddr {c} drop", f"ip daddr {c} drop"):
            took = eventually(lambda: site.status(2)["not_ready"], "the isolated node is not ready", 20, 0.2)
            say("an isolated node is not ready after", f"{took:.1f} s: {site.status(2)['not_ready']}")


def nat(network):
    with behind_nat(network, 1) as first, behind_nat(network, 2) as second, Site(network) as site:
        prefixes = {1: first, 2: second}
        site.start(0)
        for n, prefix in prefixes.items():
            site.start(n, "--outbound-only", prefix=prefix)
        site.await_complete()
        site.create_strong_keyspace()
        paths = [site.member(n, other)["path"] for n, other in ((0, 1), (1, 0), (1, 2))]
        say("NAT: paths", paths, "reversed, direct, relayed", paths == ["reversed", "direct", "relayed"])
        serve(site, "NAT: every level through each node")
        for n, prefix in prefixes.items():
            survivors = [other for other in range(3) if other != n]
            with Load(site, survivors, ("quorum", "strong")) as load:
                time.sleep(1)
                site.nodes[n].kill()
                time.sleep(4)
            load.report(f"NAT: n{n} is killed")
            site.start(n, "--outbound-only", prefix=prefix)
            site.await_complete()
        change_address = [["ip", "addr", "flush", "dev", "eth0"], ["ip", "addr", "add", "10.77.2.9/24", "dev", "eth0"]]
        change_address.append(["ip", "route", "add", "default", "via", "10.77.2.1"])
        restore = [[word.replace("2.9/", "2.2/") for word in command] for command in change_address]
        for what, commands in (
            ("mappings dropped", [["conntrack", "-F"]]),
            ("address changed", change_address),
            ("address changed back", restore),
        ):
            with Load(site, range(3), ("quorum", "strong")) as load:
                time.sleep(1)
                for command in commands:
                    run(*network.command(1, command))
                time.sleep(5)
            load.report(f"NAT: {what}", allows_errors=True)
            site.await_complete()
            serve(site, f"NAT: 5 s after {what}", seconds=2)
        has_no_udp = "counter packets 0 " in run(*network.command(1, ["nft", "list", "ruleset"]))
        say("NAT: UDP datagrams sent", "none" if has_no_udp else "some", "none", has_no_udp)


def host_names(network):
    """The first node has no seeds, so it cannot find the others by itself."""
    with Site(network) as site:
        hosts = site.folder / "hosts"

        def start(n):
            prefix = network.command(n, ["sh", "-c", f'mount --bind {hosts} /etc/hosts && exec "$@"', "-"])
            site.start(n, "--host", "0.0.0.0", "--advertise", f"n{n}.test", prefix=prefix)

        def move(address):
            hosts.write_text(f"{address} n0.test\n{network.address(1)} n1.test\n{network.address(2)} n2.test\n")
            netns.ip("-n", network.space(0), "addr", "flush", "dev", "eth0")
            netns.ip("-n", network.space(0), "addr", "add", f"{address}/24", "dev", "eth0")
            netns.ip("-n", network.space(0), "route", "add", "default", "via", "10.77.1.1")

        move(network.address(0))
        for n in range(3):
            start(n)
        site.await_complete()
        move("10.77.1.7")
        time.sleep(3)
        site.await_complete()
        await_path(site, 1, 0, "direct")
        serve(site, "host name: the address changes while the node runs", levels=("quorum", "all"))
        site.nodes[0].kill()
        run("rm", "-r", site.folder / "n0")
        move(network.address(0))
        start(0)
        site.await_complete()
        serve(site, "host name: the node returns empty at another address", levels=("quorum", "all"))


REQUESTS = {
    "PING, for comparison": ("one", lambda client, n, turn: client.ping()),
    "local GET": ("one", lambda client, n, turn: client.get(f"read:{turn % 1000}")),
    "SET at one": ("one", lambda client, n, turn: client.set(f"read:{turn % 1000}", turn)),
    "quorum SET": ("quorum", lambda client, n, turn: client.set(f"set:{n}:{turn}", turn)),
    "quorum INCR": ("quorum", lambda client, n, turn: client.incr(f"incr:{n}:{turn % 50}")),
    "strong INCR": ("quorum", lambda client, n, turn: client.incr(f"s:{turn % 50}")),
}


def time_requests(site, n, kind, seconds, results):
    """Runs in a process of its own, so that other clients do not delay it."""
    (level, request), times, errors = REQUESTS[kind], [], []
    client, end, turn = site.client(n, level, tls=True), time.monotonic() + seconds, 0
    while (began := time.monotonic()) < end:
        turn += 1
        try:
            request(client, n, turn)
            times.append(time.monotonic() - began)
        except redis.RedisError as error:
            errors.append(f"{kind}: {error}")
        time.sleep(0.01)
    results.put((kind, times, errors))


def measure(site, seconds):
    """Sends each kind of request through each node. Returns the times by kind, and the errors."""
    fork = multiprocessing.get_context("fork")
    results, samples, errors = fork.Queue(), collections.defaultdict(list), []
    cases = [(site, n, kind, seconds, results) for n in site.nodes for kind in REQUESTS]
    clients = [fork.Process(target=time_requests, args=case) for case in cases]
    for client in clients:
        client.start()
    for _ in clients:
        kind, times, failed = results.get(timeout=seconds + 60)
        samples[kind] += times
        errors += failed
    for client in clients:
        client.join()
    return samples, errors


def distant_sites(network, round_trip, seconds):
    options = ["--max-round-trip", f"{round_trip}ms", "--read-from", "local"]
    with distant(network, round_trip), Site(network, *options) as site:
        for n in range(3):
            site.start(n, "--zone", f"z{n}")
        say(f"{round_trip} ms: the cluster forms in", f"{site.await_complete():.0f} s")
        site.create_strong_keyspace()
        logged = site.logs().count("state=")
        samples, errors = measure(site, seconds)
        suspected = site.logs().count("state=") - logged + site.logs().count("link silent")
        say(
            f"{round_trip} ms: errors and false failures in {seconds} s",
            f"{len(errors)}, {suspected} {errors[:1] or ''}",
            "0",
            not errors and not suspected,
        )
        # The client takes most of the time of a local read, so PING is the baseline.
        local_limit = round(percentile(sorted(samples["PING, for comparison"]), 0.99) * 1000 + 1, 1)
        # Three round trips between nodes, and the work of the nodes and the client.
        limits = {"local GET": local_limit, "quorum SET": 3 * round_trip, "quorum INCR": 3 * round_trip + 20}
        for kind, times in sorted(samples.items()):
            median, p99 = (percentile(sorted(times), share) * 1000 for share in (0.5, 0.99))
            limit = limits.get(kind)
            got = f"median {median:.1f} ms, p99 {p99:.1f} ms ({p99 / round_trip:.2f} round trips) of {len(times)}"
            say(f"{round_trip} ms: {kind}", got, limit and f"p99 below {limit} ms", not limit or p99 < limit)
        with Load(site, range(3), ("quorum", "strong")) as load:
            time.sleep(4)
            with firewall(*(f"ip {side} {network.address(2)} drop" for side in ("saddr", "daddr"))):
                site.nodes[2].kill()
                time.sleep(12)
        load.errors = [error for error in load.errors if not error.startswith("n2")]
        load.report(f"{round_trip} ms: a zone is lost", allows_errors=True)
        serve(site, f"{round_trip} ms: without that zone", (0, 1), levels=("quorum", "strong"))


def bulk_transfers(network, round_trip, mebibytes=400):
    """A full link queues packets for up to 200 ms, which the bound has to include."""
    with distant(network, round_trip), Site(network, "--max-round-trip", f"{min(500, round_trip + 200)}ms") as site:
        say(f"{round_trip} ms, 100 Mbit/s: one plain TCP connection carries", f"{tcp_throughput(network):.1f} MiB/s")
        site.start(0)
        site.await_complete()
        client, value = site.client(0), os.urandom(1024)
        for batch in range(mebibytes):
            client.mset({f"{batch}:{n}": value for n in range(1024)})
        site.start(1)
        took = site.await_complete(600)
        say(f"{round_trip} ms, 100 Mbit/s: a node copies {mebibytes} MiB at", f"{mebibytes / took:.1f} MiB/s")
        blobs = {"trellis-cli": upload_by_cli, "HTTP": upload_by_http}
        with Load(site, (0, 1), ("quorum",)) as load:
            for name, upload in blobs.items():
                began = time.monotonic()
                upload(site, os.urandom(100 << 20))
                say(
                    f"{round_trip} ms, 100 Mbit/s: a blob is stored by {name} at",
                    f"{100 / (time.monotonic() - began):.1f} MiB/s",
                )
        load.report(f"{round_trip} ms: requests meanwhile")


def tcp_throughput(network, mebibytes=100):
    receive = f"import socket; peer = socket.create_server(('', {PORT})).accept()[0]; peer.makefile('rb').read()"
    send = (
        f"import socket; socket.create_connection(('{network.address(1)}', {PORT})).sendall(bytes({mebibytes} << 20))"
    )
    with subprocess.Popen(network.command(1, [sys.executable, "-c", receive])) as receiver:
        time.sleep(1)
        began = time.monotonic()
        try:
            run(*network.command(0, [sys.executable, "-c", send]))
            receiver.wait(60)
        finally:
            receiver.kill()
    return mebibytes / (time.monotonic() - began)


def upload_by_cli(site, content):
    (site.folder / "blob").write_bytes(content)
    site.cli(0, "blob", "put", site.folder / "blob")


def upload_by_http(site, content):
    connection = http.client.HTTPSConnection(
        site.nodes[0].admin, context=ssl.create_default_context(cafile=site.folder / "ca.pem"), timeout=300
    )
    connection.request("POST", "/v1/blobs", content)
    assert connection.getresponse().status in (200, 201)


def default_bound(network):
    with distant(network, 90), Site(network) as site:
        for n in range(3):
            site.start(n)
        site.await_complete()
        site.create_strong_keyspace()
        serve(site, "90 ms with the default bound", seconds=10)
        warnings = site.status(0)["warnings"]
        say("90 ms with the default bound: warning", warnings[:1], "a warning", "--max-round-trip" in str(warnings))


def main():
    parser = stage.arguments(__doc__)
    parts = ["broken_links", "nat", "host_names", "default_bound", "distant_sites", "bulk_transfers"]
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument("--round-trips", nargs="+", type=int, default=[150, 300], metavar="MS")
    parser.add_argument("--seconds", type=int, default=300, help="the load on distant sites")
    options = stage.parsed(parser)
    network = netns.inside(3)
    for part in (broken_links, nat, host_names, default_bound):
        if part.__name__ in options.only:
            stage.part(part, network)
    for round_trip in options.round_trips:
        if "distant_sites" in options.only:
            stage.part(distant_sites, network, round_trip, options.seconds)
        if "bulk_transfers" in options.only:
            stage.part(bulk_transfers, network, round_trip)
    stage.finish()


if __name__ == "__main__":
    main()
