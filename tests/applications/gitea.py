"""Runs Gitea with its sessions, cache, queues and global lock on three nodes, through Sentinel.

A user signs in and creates a repository and an issue, the master is killed, and the user continues in the same session.
GITEA names the program, which is otherwise taken from PATH. It needs git, and makes no connection beyond loopback.
"""

import contextlib
import http.cookiejar
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.parse
import urllib.request
from pathlib import Path

import redis
from support import cluster, eventually, free_port, is_listening, passed, same

GITEA = os.environ.get("GITEA") or shutil.which("gitea")
USER, PASSWORD = "ada", "a-password-for-this-check"
# Each use has its own database, so that its keys can be told from the others.
DATABASES = {"sessions": 0, "cache": 1, "queues": 2, "lock": 3}
CONFIGURATION = """
WORK_PATH = {folder}
I_AM_BEING_UNSAFE_RUNNING_AS_ROOT = true
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = {port}
ROOT_URL = http://127.0.0.1:{port}/
OFFLINE_MODE = true
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
[security]
INSTALL_LOCK = true
DISABLE_WEBHOOKS = true
[picture]
DISABLE_GRAVATAR = true
ENABLE_FEDERATED_AVATAR = false
[openid]
ENABLE_OPENID_SIGNIN = false
[mirror]
ENABLED = false
[actions]
ENABLED = false
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Warn
[session]
PROVIDER = redis
PROVIDER_CONFIG = {sessions}
[cache]
ADAPTER = redis
HOST = {cache}
[queue]
TYPE = redis
CONN_STR = {queues}
[global_lock]
SERVICE_TYPE = redis
SERVICE_CONN_STR = {lock}
"""


class Browser:
    """Submits Gitea's forms with its cookies and no other credentials."""

    def __init__(self, port):
        self.root, self.cookies = f"http://127.0.0.1:{port}", http.cookiejar.CookieJar()
        handlers = urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor(self.cookies)
        self.opener = urllib.request.build_opener(*handlers)

    def cookie(self, name):
        return next((cookie.value for cookie in self.cookies if cookie.name == name), "")

    def get(self, path, body=None):
        with self.opener.open(self.root + path, body, timeout=30) as response:
            return response.read().decode()

    def post(self, path, **fields):
        return self.get(path, urllib.parse.urlencode({"_csrf": self.cookie("_csrf"), **fields}).encode())

    def is_signed_in(self):
        with contextlib.suppress(OSError):
            return f"{USER}@example.com" in self.get("/user/settings/account")
        return False

    def create_repository(self, name):
        self.post("/repo/create", uid=1, repo_name=name, auto_init="on", readme="Default", default_branch="main")
        same("README.md" in self.get(f"/{USER}/{name}"), True, f"{name} has its first commit")

    def create_issue(self, repository, word):
        """Waits until a search finds the new issue. Only a worker of the `issue_indexer` queue adds it to the index."""
        same(self.search(word), [], "issues before it is created")
        self.post(f"/{USER}/{repository}/issues/new", title=f"The {word} is broken", content="Please fix it.")
        eventually(lambda: self.search(word) == [f"The {word} is broken"], "the issue is indexed", 60, 0.2)

    def search(self, word):
        return [issue["title"] for issue in json.loads(self.get(f"/issues/search?q={word}"))]


@contextlib.contextmanager
def gitea(nodes):
    """Starts Gitea with one user, and yields its port."""
    with tempfile.TemporaryDirectory(prefix="trellis-gitea-") as folder:
        port, log, file = free_port(), Path(folder, "log.txt"), Path(folder, "app.ini")
        hosts = ",".join(f"127.0.0.1:{node.sentinel}" for node in nodes)
        urls = {use: f"redis+sentinel://{hosts}/{number}?mastername=mymaster" for use, number in DATABASES.items()}
        file.write_text(CONFIGURATION.format(folder=folder, port=port, **urls))
        command = [GITEA, "--config", file, "--work-path", folder]
        user = ["--username", USER, "--password", PASSWORD, "--email", f"{USER}@example.com"]
        with log.open("w") as output:
            environment = {"PATH": os.environ["PATH"], "HOME": folder, "USER": "gitea"}
            options = {"cwd": folder, "env": environment, "stdout": output, "stderr": output}
            try:
                subprocess.run([*command, "migrate"], check=True, **options)
                subprocess.run([*command, "admin", "user", "create", *user], check=True, **options)
                with subprocess.Popen([*command, "web"], start_new_session=True, **options) as process:
                    try:
                        eventually(lambda: is_listening(port), "Gitea listens", 60, 0.1)
                        yield port
                    finally:
                        os.killpg(process.pid, signal.SIGKILL)
            except Exception:
                print(log.read_text()[-4000:])
                raise


def named_master(nodes):
    port = redis.Redis("127.0.0.1", nodes[0].sentinel).sentinel_masters()["mymaster"]["port"]
    return next(node for node in nodes if node.port == port)


@contextlib.contextmanager
def keys_written(node):
    """Yields a set that has, after the block, the use and the name of each key that the cluster changed in it."""
    client, written, uses = redis.Redis("127.0.0.1", node.port, decode_responses=True), set(), list(DATABASES)
    client.config_set("notify-keyspace-events", "EA")
    with client.pubsub() as events:
        events.psubscribe("__keyevent@*")
        same(events.get_message(timeout=10)["type"], "psubscribe", "the confirmation")
        yield written
        while event := events.get_message(timeout=0.5):
            written.add((uses[int(event["channel"].removeprefix("__keyevent@")[0])], event["data"]))


def work(browser, observer, repository, word):
    """Creates a repository and an issue, and checks that Gitea has used the cluster for them."""
    with keys_written(observer) as written:
        browser.create_repository(repository)
        browser.create_issue(repository, word)
        # Renaming a repository takes the global lock.
        browser.post(f"/{USER}/{repository}/settings", action="update", repo_name=f"{repository}-renamed")
    same(word in browser.get(f"/{USER}/{repository}-renamed/issues/1"), True, "the issue is in the renamed repository")
    same({use for use, _ in written}, set(DATABASES), "the uses that wrote keys")
    same(("queues", "issue_indexer_queue") in written, True, "the issue passed through its queue")
    print(f"{repository}: created, with an indexed issue; {len(written)} keys written for {', '.join(DATABASES)}")


def main():
    if not GITEA:
        sys.exit("gitea is not installed: set GITEA or PATH")
    with cluster(3, "--sentinel-port", "0") as nodes, gitea(nodes) as port:
        master = named_master(nodes)
        survivor = next(node for node in nodes if node is not master)
        browser = Browser(port)
        browser.get("/user/login")
        browser.post("/user/login", user_name=USER, password=PASSWORD)
        same(browser.is_signed_in(), True, "signed in")
        session = browser.cookie("i_like_gitea")
        work(browser, survivor, "before", "lighthouse")

        same(named_master(nodes), master, "the master is stable")
        master.kill()
        killed_at = time.monotonic()
        eventually(browser.is_signed_in, "the user is still signed in", 30)
        print(f"kill -9 of the master: still signed in after {time.monotonic() - killed_at:.2f} s")
        same(browser.search("lighthouse"), ["The lighthouse is broken"], "the first issue")
        work(browser, survivor, "after", "windmill")
        same(browser.cookie("i_like_gitea"), session, "the session ID")

        same(redis.Redis("127.0.0.1", survivor.port).delete(session), 1, "the session is a key")
        same(browser.is_signed_in(), False, "signed in without that key")
    print(passed())


if __name__ == "__main__":
    main()
