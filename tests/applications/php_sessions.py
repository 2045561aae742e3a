"""Concurrent PHP processes update one locked session and lose no write. The argument is `redis` or `memcached`."""

import json
import subprocess
import sys

from support import addresses, in_parallel, same

HANDLER = sys.argv[1]
VISITS = 10
# By default, both handlers wait less than a second for the lock, which is too short on a busy machine.
LOCKING = {
    "redis": ["redis.session.locking_enabled=1", "redis.session.lock_retries=5000"],
    "memcached": ["memcached.sess_lock_retries=100"],
}


def visit(address):
    path = f"tcp://{address}" if HANDLER == "redis" else address
    settings = [f"session.save_handler={HANDLER}", f"session.save_path={path}", *LOCKING[HANDLER]]
    command = ["php", *(f"-d{setting}" for setting in settings), "session.php", "visitor7", str(VISITS)]
    return json.loads(subprocess.check_output(command))


counts = [count for counts in in_parallel(visit, addresses(HANDLER)) for count in counts]
same(sorted(counts), list(range(1, 3 * VISITS + 1)), "visit counts")
