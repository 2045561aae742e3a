"""An application's connections: Redis through Sentinel, and HTTP as through a load balancer."""

import time

import redis
from harness.cluster import HttpError

# The Clients guide recommends this timeout.
TIMEOUT_SECONDS = 6
# Stock clients reconnect a few times before the application sees an error.
RECONNECT_DELAYS = (0.05, 0.3, 1)
REQUEST_ERRORS = (redis.RedisError, OSError)


class Client:
    """For one thread. `on_wait` gets the duration of each request."""

    def __init__(self, cluster, timeout=TIMEOUT_SECONDS, on_wait=lambda seconds: None):
        self.cluster = cluster
        self.timeout = timeout
        self.on_wait = on_wait
        self.databases = {}
        self.http_node = None

    def redis(self, db=0):
        if db not in self.databases:
            self.databases[db] = self.cluster.sentinel(self.timeout).master_for("mymaster", db=db)
        return self.databases[db]

    def pipeline(self, commands, db=0):
        """Returns the replies as they were sent, without the library's conversions."""
        pipeline = self.redis(db).pipeline(transaction=False)
        pipeline.response_callbacks = {}
        for command in commands:
            pipeline.execute_command(*command)

        replies = pipeline.execute(raise_on_error=False)
        for reply in replies:
            if isinstance(reply, Exception):
                raise reply
        return replies

    def call(self, *command):
        return self.pipeline([command])[0]

    def http(self, method, path, body=None):
        """Returns None if there is nothing to get or delete."""
        if self.http_node is None:
            self.http_node = next((node for node in list(self.cluster.nodes) if node.is_ready()), None)
        if self.http_node is None:
            raise ConnectionError("no node is ready")

        try:
            return self.http_node.http(method, path, body, self.timeout)
        except OSError as error:
            if isinstance(error, HttpError) and error.status == 404 and method in ("GET", "DELETE"):
                return None
            self.http_node = None
            raise

    def request(self, send):
        """Calls `send`, and again if the connection closes. Error replies and timeouts reach the caller."""
        start = time.monotonic()
        try:
            for delay in RECONNECT_DELAYS:
                try:
                    return send()
                except redis.BusyLoadingError:
                    # This is the reply LOADING, although redis-py makes it a ConnectionError.
                    raise
                except (redis.ConnectionError, ConnectionError):
                    self.close()
                    time.sleep(delay)
            return send()
        finally:
            self.on_wait(time.monotonic() - start)

    def close(self):
        for client in self.databases.values():
            client.close()
        self.databases.clear()
