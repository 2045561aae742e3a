"""Three Flask servers share one rate limit for each user. The argument is the Flask-Limiter strategy."""

import sys
from collections import Counter

from flask import Flask, request
from flask_limiter import Limiter
from support import eventually, in_parallel, redis_urls, same

STRATEGY = sys.argv[1]


def create_app(url):
    app = Flask(__name__)
    limiter = Limiter(lambda: request.args["user"], app=app, storage_uri=url, strategy=STRATEGY, key_prefix=STRATEGY)

    @app.get("/report")
    @limiter.limit("10/hour")
    def report():
        return "report"

    @app.get("/search")
    @limiter.limit("1/second")
    def search():
        return "results"

    return app


def status(app, path):
    return app.test_client().get(path).status_code


apps = [create_app(url) for url in redis_urls()]
same(Counter(in_parallel(lambda app: status(app, "/report?user=alice"), apps * 8)), {200: 10, 429: 14}, "statuses")
same(status(apps[0], "/report?user=bob"), 200, "another user's status")
eventually(lambda: status(apps[1], "/search?user=bob") == 429, "the limit is reached")
eventually(lambda: status(apps[2], "/search?user=bob") == 200, "the window ends")
