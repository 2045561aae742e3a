"""Provides the server to the tests of RedisVL, in place of the container that they start with `testcontainers`."""

import sys
from types import SimpleNamespace


class RunningServer:
    def __init__(self, **_options):
        pass

    def start(self):
        pass

    def stop(self):
        pass

    def get_service_host_and_port(self, _service, port):
        return "localhost", port


sys.modules["testcontainers.compose"] = SimpleNamespace(DockerCompose=RunningServer)
