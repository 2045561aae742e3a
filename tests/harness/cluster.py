"""What a test can ask of any cluster, however it was started."""

import base64
import http.client
import json
import ssl
from contextlib import closing

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from harness.waiting import HANG_SECONDS, wait_until


class HttpError(OSError):
    def __init__(self, status, body):
        super().__init__(f"HTTP {status}: {body.decode(errors='replace')}")
        self.status = status


class Login:
    """The CA and password of a cluster. Without them, clients use plain text."""

    def __init__(self, ca=None, password=None):
        self.tls = None
        self.headers = {}
        # Tests must see each attempt, so the library repeats nothing.
        self.redis_options = {"protocol": 2, "retry": Retry(NoBackoff(), 0), "password": password}

        if ca:
            self.tls = ssl.create_default_context(cafile=ca)
            self.redis_options |= {"ssl": True, "ssl_ca_certs": ca}
        if password:
            self.headers["Authorization"] = "Basic " + base64.b64encode(f"default:{password}".encode()).decode()


class Node:
    """A node's ports. Subclasses add `start`, `stop`, `kill` and `log`."""

    def __init__(self, node_id, host, login):
        self.id = node_id
        self.host = host
        self.login = login
        self.port = 5000
        self.admin_port = 15000
        self.sentinel_port = 26379

    def client(self, **options):
        return redis.Redis(self.host, self.port, socket_timeout=HANG_SECONDS, **self.login.redis_options, **options)

    def http(self, method, path, body=None, timeout=30):
        """Returns the body of the response. A `body` that is not bytes is sent as JSON."""
        if body is not None and not isinstance(body, bytes):
            body = json.dumps(body)
        if self.login.tls:
            connection = http.client.HTTPSConnection(
                self.host, self.admin_port, timeout=timeout, context=self.login.tls
            )
        else:
            connection = http.client.HTTPConnection(self.host, self.admin_port, timeout=timeout)

        with closing(connection):
            try:
                connection.request(method, path, body, self.login.headers)
                response = connection.getresponse()
                content = response.read()
            except (http.client.IncompleteRead, ssl.SSLEOFError, ssl.SSLZeroReturnError) as error:
                raise ConnectionError(repr(error)) from error

        if response.status >= 400:
            raise HttpError(response.status, content)
        return content

    def status(self):
        return json.loads(self.http("GET", "/v1/status"))

    def is_ready(self):
        try:
            self.http("GET", "/health/ready", timeout=2)
        except OSError:
            return False
        return True


class Cluster:
    """`nodes` has the members that should be running."""

    def __init__(self, mode, login):
        self.mode = mode
        self.login = login
        self.nodes = []

    def sentinel(self, timeout=HANG_SECONDS):
        options = self.login.redis_options | {"socket_timeout": timeout}
        addresses = [(node.host, node.sentinel_port) for node in self.nodes]
        return redis.Sentinel(addresses, sentinel_kwargs=options, **options)

    def leader(self):
        """The node that Sentinel names as the master. In strong mode, that is the Raft leader."""

        def named():
            try:
                address = self.sentinel().discover_master("mymaster")
            except redis.ConnectionError:
                return None
            return next((node for node in self.nodes if (node.host, node.port) == address), None)

        return wait_until(named, "Sentinel names a master")

    def settle(self, seconds=HANG_SECONDS):
        """Waits until all nodes are ready, agree on the members, and have all copies where they belong."""
        wait_until(self._is_settled, "the cluster has settled", seconds)

    def _is_settled(self):
        expected = {node.id: "alive" for node in self.nodes}
        for node in self.nodes:
            node.http("GET", "/health/ready")
            status = node.status()
            members = {member["id"]: member["state"] for member in status["members"] if member["state"] != "left"}

            assert members == expected, f"{node.id} lists {members}"
            assert not status.get("rebalance"), f"{node.id} is moving partitions: {status['rebalance']}"
            # With fewer than three nodes, a stop may never be safe.
            assert status["safe_to_stop"] or len(self.nodes) < 3, f"{node.id}: {status['not_safe_to_stop']}"
        return True

    def logs(self, lines=30):
        tails = ("\n".join([f"--- {node.id}", *node.log().splitlines()[-lines:]]) for node in self.nodes)
        return "\n".join(tails)
