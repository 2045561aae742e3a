"""The settings and the main loop of the Python clients of `check_sentinel.py`."""

import json
import os
import time

# What remains after the ports and the key are redis-py's arguments for the password and TLS.
LOGIN = json.loads(os.environ["SENTINEL"])
SENTINELS = [("127.0.0.1", port) for port in LOGIN.pop("ports")]
KEY = LOGIN.pop("key")


def produce(submit, errors):
    number = 0
    while True:
        try:
            submit(number)
            print(number, flush=True)
            number += 1
        except errors as error:
            print(repr(error), flush=True)
        time.sleep(0.02)
