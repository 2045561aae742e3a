"""A node that is paused during its handshakes misjudges the clocks of its peers. Quorum writes must correct that."""

import os
import signal
import time

from checked import passed, same
from resp import Connection

from cluster import cluster, eventually, met


def pause_repeatedly(node):
    """Each pause is longer than a forwarded request may take to start."""
    for _ in range(25):
        os.kill(node.pid, signal.SIGSTOP)
        time.sleep(0.3)
        os.kill(node.pid, signal.SIGCONT)
        time.sleep(0.004)


with cluster(3, "--consistency", "quorum", ports=True, named=True) as nodes:
    for restart in range(3):
        nodes[1].stop()
        nodes[1] = nodes[1].again([nodes[0].address])
        pause_repeatedly(nodes[1])
        eventually(lambda: all(met(it, nodes) and it.status(10)["safe_to_stop"] for it in nodes), "it has joined", 60)
        connection = Connection(nodes[1].host, nodes[1].port, 30)
        for n in range(60):
            key = f"key:{restart}:{n}"
            same([connection.ask("SET", key, 1), connection.ask("DEL", key)], ["OK", 1], key)
print(passed())
