"""Backups to S3, against SeaweedFS on loopback. A proxy in front of it injects faults and stands in for STS.

WEED names SeaweedFS's program. Arguments select checks by name.
"""

import contextlib
import hashlib
import http.client
import http.server
import json
import os
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
from datetime import UTC, datetime
from pathlib import Path
from urllib.parse import parse_qsl, quote, urlencode
from xml.etree import ElementTree

from checked import passed, same
from resp import Connection
from strong_cluster import strong_mode

from cluster import Node, Process, cli_bin, eventually

KEY_ID, SECRET, TOKEN = "trellis", "secret-of-the-key", "secret-of-the-session"
# Enough for three parts.
VALUES = {f"key{number}": os.urandom(500_000) for number in range(40)}
BLOBS = [b"", b"small", os.urandom(9_000_000)]


class Store:
    """SeaweedFS with the bucket `backups`. It verifies signatures, and lets this check in without one."""

    def __init__(self, folder):
        self.folder = folder
        names = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
        with contextlib.ExitStack() as stack:
            ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in names]
        self.port, self.options = ports[0], [f"-{name}={port}" for name, port in zip(names, ports, strict=True)]
        user = {"name": KEY_ID, "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET}]}
        identities = [{**identity, "actions": ["Admin"]} for identity in (user, {"name": "anonymous"})]
        (folder / "s3.json").write_text(json.dumps({"identities": identities}))

    def start(self):
        arguments = [os.environ.get("WEED", "weed"), "server", "-s3", "-s3.config=s3.json", "-dir=.", "-ip=127.0.0.1"]
        arguments += ["-master.telemetry=false", "-master.peers=none", "-master.volumeSizeLimitMB=500"]
        arguments += ["-volume.max=50", "-s3.port.iceberg=0", "-s3.localSocket=s3.sock", "-filer.localSocket=f.sock"]
        self.process = Process([*arguments, *self.options], self.folder / "weed.log", cwd=self.folder)

        def is_writable():
            with contextlib.suppress(OSError):
                self.request("PUT", "")
                return self.request("PUT", "/ready", b"yes" * 1000)[0] == 200

        eventually(is_writable, "SeaweedFS starts", 60, 0.2)

    def request(self, method, path, body=None):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request(method, f"/backups{path}", body)
            reply = connection.getresponse()
            return reply.status, reply.read()

    def names(self, prefix, listing="list-type=2"):
        status, body = self.request("GET", f"?{listing}&prefix={quote(prefix)}/")
        same(status, 200, f"a listing: {body}")
        keys = [key.text for key in ElementTree.fromstring(body).findall(".//{*}Key")]
        return sorted(key.removeprefix(f"{prefix}/") for key in keys if not key.endswith("/"))

    def uploads(self, prefix):
        return self.names(prefix, "uploads")

    def complete(self, prefix):
        return [name.removesuffix("/manifest") for name in self.names(prefix) if name.endswith("/manifest")]


class Forward(http.server.BaseHTTPRequestHandler):
    """Passes a request to the store, unless the proxy's `fault` handles it and returns true."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.key, _, query = self.path.partition("?")
        self.query = dict(parse_qsl(query, keep_blank_values=True))
        self.completes = self.command == "POST" and "uploadId" in self.query
        self.server.requests.append((self.command, self.key))
        with contextlib.suppress(OSError):
            if not self.server.fault(self):
                self.reply(*self.forward())
            return
        self.hang_up()

    do_GET = do_PUT = do_POST = do_DELETE = serve

    def forward(self):
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.store.port)) as connection:
            connection.request(self.command, self.path, self.body, dict(self.headers))
            reply = connection.getresponse()
            headers = {name: reply.headers[name] for name in ("ETag", "Content-Range") if name in reply.headers}
            return reply.status, reply.read(), headers

    def reply(self, status, body, headers=None, missing=0):
        self.send_response(status)
        for name, value in {**(headers or {}), "Content-Length": len(body) + missing}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)
        self.close_connection |= missing > 0
        return True

    def refuse(self, status, code):
        return self.reply(status, f"  <Error><Code>{code}</Code><Message>{TOKEN}</Message></Error>".encode())

    def hang_up(self):
        self.close_connection = True
        return True

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def proxy(store, fault=lambda _: False, tls=None):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Forward) as server:
        server.store, server.fault, server.requests = store, fault, []
        server.url = f"{'https://localhost' if tls else 'http://127.0.0.1'}:{server.server_port}"
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


def start(*words, **variables):
    """Starts trellis-cli. An empty variable counts as unset."""
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "env": {**os.environ, **variables}}
    return subprocess.Popen([cli_bin(), *map(str, words)], text=True, **options)


def cli(*words, code=0, **variables):
    with start(*words, **variables) as process:
        try:
            output = "".join(process.communicate(timeout=180))
        finally:
            process.kill()
    same(process.returncode, code, f"{words}: {output}")
    same("secret-of" in output or "X-Amz" in output, False, f"a secret in {output}")
    return output


def fails(expected, *words, code=2, **variables):
    output = cli(*words, code=code, **variables)
    same(expected in output, True, f"{expected!r} in {output!r}")


@contextlib.contextmanager
def running(*options):
    node = Node(options=["--threads", "1", *options])
    try:
        eventually(node.ready, "the node is ready")
        yield node
    finally:
        node.kill()


def ask(node, *words):
    with contextlib.closing(Connection(node.host, node.port, 30)) as connection:
        return connection.ask(*words)


def fill(node, blobs=BLOBS):
    for key, value in VALUES.items():
        ask(node, "SET", key, value)
    for blob in blobs:
        subprocess.run([cli_bin(), node.address, "blob", "put", "-"], input=blob, capture_output=True, check=True)


def restores(url, blobs=BLOBS, **variables):
    with running() as node:
        same("0 already existed" in cli(node.address, "restore", url, **variables), True, "each key is saved once")
        same(ask(node, "MGET", *VALUES) == list(VALUES.values()), True, f"the keys of {url}")
        expected = sorted(f"{hashlib.sha256(blob).hexdigest()}  {len(blob)}" for blob in blobs)
        same(sorted(cli(node.address, "blob", "list").splitlines()), expected, f"the blobs of {url}")


def round_trip(store, node):
    prefix = "one/a b+é&c"
    url = f"s3://backups/{prefix}"
    with proxy(store) as server:
        cli(node.address, "backup", url, AWS_ENDPOINT_URL_S3=server.url)
    written = [key for method, key in server.requests if method == "PUT"]
    before = server.requests[: server.requests.index(("PUT", written[-1]))]
    same(written[-1].endswith("/manifest"), True, "the manifest is written last")
    same({key for key in written[:-1] if ("GET", key) not in before}, set(), "objects that were not read back")
    restores(url)
    fails("is not empty", node.address, "backup", url)
    same(store.uploads(prefix), [], "unfinished uploads")
    copy = store.folder / "copy"
    (copy / "blobs").mkdir(parents=True)
    for name in store.names(prefix):
        (copy / name).write_bytes(store.request("GET", quote(f"/{prefix}/{name}"))[1])
    restores(copy)
    store.request("PUT", quote(f"/{prefix}/entries"), (copy / "entries").read_bytes()[:-9] + b"different")
    fails("entries: is damaged", node.address, "restore", url)


def mistakes(store, node):
    backup = [node.address, "backup", "s3://backups/mistakes"]
    for url in ("s3://", "gs://backups/a", "s3://backups/a/../b", f"s3://{KEY_ID}:{SECRET}@backups/a"):
        fails("expected a directory or s3://BUCKET/PREFIX", node.address, "backup", url)
    fails("no credentials", *backup, AWS_ACCESS_KEY_ID="")
    fails("403 SignatureDoesNotMatch", *backup, AWS_SECRET_ACCESS_KEY="secret-of-another")
    fails("must start with https://", *backup, AWS_ENDPOINT_URL=f"localhost:{store.port}")
    fails("AWS_PROFILE names `typo`", *backup, AWS_PROFILE="typo")
    fails("NoSuchBucket", node.address, "restore", "s3://missing/a")
    fails("never finished", node.address, "restore", "s3://backups/mistakes")
    with proxy(store, lambda request: request.reply(301, b"", {"x-amz-bucket-region": "eu-west-1"})) as server:
        fails("AWS_REGION=eu-west-1", *backup, AWS_ENDPOINT_URL=server.url)
    same(len(server.requests), 1, "a permanent error is not retried")


def retries(store, node):
    faults = {
        "part 1": [lambda it: it.refuse(503, "SlowDown"), lambda it: it.refuse(400, "RequestTimeout")],
        "part 2": [lambda it: it.refuse(429, ""), lambda it: it.reply(502, b"<html>Bad Gateway")],
        "part 3": [Forward.hang_up, lambda it: it.forward() and it.hang_up()],
        "complete": [
            lambda it: it.refuse(200, "InternalError"),
            lambda it: it.reply(200, b"  "),
            lambda it: it.forward() and it.hang_up(),
        ],
        "GET entries": [lambda it: it.reply(206, b"cut", missing=100)],
        "POST entries": [lambda it: it.forward() and it.hang_up()],
        "PUT manifest": [lambda it: it.refuse(500, "InternalError")],
    }

    def fault(request):
        name = f"{request.command} {request.key.rpartition('/')[2]}"
        name = f"part {request.query['partNumber']}" if "partNumber" in request.query else name
        left = faults.get("complete" if request.completes else name)
        return left and left.pop(0)(request)

    with proxy(store, fault) as server:
        cli(node.address, "backup", "s3://backups/retries", AWS_ENDPOINT_URL=server.url)
    same([name for name, left in faults.items() if left], [], "faults that did not occur")
    same(store.uploads("retries"), [], "unfinished uploads")
    restores("s3://backups/retries")


def failures(store, node):
    """A failed backup leaves nothing, not even if the store returns other data than it was given."""

    def corrupt(name):
        def fault(request):
            if request.command == "GET" and name in request.key:
                status, body, headers = request.forward()
                return request.reply(status, body[:-1] + bytes(byte ^ 1 for byte in body[-1:]), headers)

        return fault

    for expected, fault in (
        ("403 AccessDenied", lambda it: it.query.get("partNumber") == "2" and it.refuse(403, "AccessDenied")),
        ("entries: is damaged", corrupt("/entries")),
        ("is damaged", corrupt("/blobs/")),
    ):
        with proxy(store, fault) as server:
            fails(expected, node.address, "backup", "s3://backups/failures", code=1, AWS_ENDPOINT_URL=server.url)
        same(store.names("failures") + store.uploads("failures"), [], f"what is left after {expected}")


def retention(store, node):
    add = ["backup", "--json", "--keep", "1", "s3://backups/series"]
    foreign = ["other-20200101T000000Z/entries", "other-20200101T000000Z/manifest", "trellis-monday/entries"]
    for name in foreign:
        store.request("PUT", f"/series/{name}", b"foreign")
    first = json.loads(cli(node.address, *add))["path"]
    with running() as empty:
        paths = [json.loads(cli(empty.address, *add))["path"] for _ in range(2)]
    kept = [f"s3://backups/series/{name}" for name in store.complete("series")]
    same(kept[1:], [first, paths[1]], "an empty cluster keeps the last backup with keys")
    fails(f"{paths[1]} (no keys), {first}", node.address, "restore", "s3://backups/series/")

    def small_pages(request):
        return request.command == "GET" and "prefix" in request.query and anonymous(request, {"max-keys": 2})

    with proxy(store, small_pages) as server:
        last = json.loads(cli(node.address, *add, AWS_ENDPOINT_URL=server.url))["path"]
    deleted = [key for method, key in server.requests if method == "DELETE" and first[4:] in key]
    same(deleted[0], f"{first[4:]}/manifest", "the first object that is removed")
    others = [name for name in store.names("series") if not name.startswith(last.rpartition("/")[2])]
    same(others, foreign, "the objects beside the last backup")


def kills(store, node):
    add = [node.address, "backup", "--json", "--keep", "1", "s3://backups/kills"]
    good = json.loads(cli(*add))["path"]
    before = store.complete("kills")
    for moment in (
        lambda it: it.query.get("partNumber") == "2",
        lambda it: it.command == "PUT" and it.key.endswith("/manifest"),
        lambda it: it.completes,
    ):
        with proxy(store) as server:
            uploader = start(*add, AWS_ENDPOINT_URL=server.url)
            server.fault = lambda it, moment=moment, uploader=uploader: moment(it) and not uploader.kill()
            uploader.communicate(timeout=60)
        same((uploader.returncode, store.complete("kills")), (-9, before), "backups after the uploader is killed")
    same(bool(store.uploads("kills")), True, "a killed uploader leaves an upload")

    def kill_store(request):
        if request.query.get("partNumber") == "2":
            store.process.kill()

    with proxy(store, kill_store) as server:
        fails("UploadPart got no reply", *add, code=1, AWS_ENDPOINT_URL=server.url)
    store.start()
    same(store.complete("kills"), before, "backups after the store is killed")
    restores(good)
    last = json.loads(cli(*add))["path"].rpartition("/")[2]
    same({name.partition("/")[0] for name in store.names("kills")}, {last}, "what is left after the next backup")
    same(store.uploads("kills"), [], "unfinished uploads")


def overtaken(store, node):
    """A backup that another one has removed does not complete, and removes nothing."""
    add, paths = [node.address, "backup", "--json", "--keep", "1", "s3://backups/overtaken"], []

    def overtake(request):
        if request.command == "PUT" and request.key.endswith("/manifest"):
            paths.append(json.loads(cli(*add))["path"])

    with proxy(store, overtake) as server:
        fails("was removed while it was written", *add, code=1, AWS_ENDPOINT_URL=server.url)
    same([f"s3://backups/overtaken/{name}" for name in store.complete("overtaken")], paths, "complete backups")


def anonymous(request, more=None):
    """Forwards a request without its signature, so that it can be changed."""
    query = {name: value for name, value in request.query.items() if not name.startswith("X-Amz-")}
    request.path = f"{request.key}?{urlencode({**query, **(more or {})})}"
    return request.reply(*request.forward())


def profile_and_tls(store, node):
    certs, aws = store.folder / "certs", store.folder / "home" / ".aws"
    cli("certs", "init", certs)
    cli("certs", "node", certs, "localhost")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certs / "localhost.pem", certs / "localhost-key.pem")
    aws.mkdir(parents=True)
    with proxy(store, tls=tls) as server:
        (aws / "credentials").write_text(f"[shop]\naws_access_key_id={KEY_ID}\naws_secret_access_key = {SECRET}\n")
        (aws / "config").write_text("[profile shop]\nregion = eu-west-1\ns3 =\n  addressing_style = path\n")
        variables = {"HOME": str(aws.parent), "AWS_PROFILE": "shop", "AWS_ACCESS_KEY_ID": ""}
        variables["AWS_ENDPOINT_URL"] = server.url
        fails("certificate", node.address, "backup", "s3://backups/tls", **variables)
        cli(node.address, "backup", "s3://backups/tls", AWS_CA_BUNDLE=str(certs / "ca.pem"), **variables)


def web_identity(store, node):
    token_file, sessions, tokens = store.folder / "token", {}, []
    token_file.write_text("secret-of-pod-0\n")

    def sts(request):
        if request.key == "/":
            tokens.append(dict(parse_qsl(request.body.decode()))["WebIdentityToken"])
            token_file.write_text(f"secret-of-pod-{len(tokens)}")
            token = f"{TOKEN}+/={len(tokens)}"
            sessions[token] = time.time() + 4
            fields = {"AccessKeyId": KEY_ID, "SecretAccessKey": SECRET, "SessionToken": token}
            fields["Expiration"] = datetime.fromtimestamp(sessions[token], UTC).isoformat()
            xml = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
            return request.reply(200, f"<Response><Credentials>{xml}</Credentials></Response>".encode())
        if sessions[request.query["X-Amz-Security-Token"]] < time.time():
            return request.refuse(400, "ExpiredToken")
        if "partNumber" in request.query:
            time.sleep(1)
        return anonymous(request)

    with proxy(store, sts) as server:
        variables = {"AWS_ROLE_ARN": "arn:aws:iam::1:role/backup", "AWS_WEB_IDENTITY_TOKEN_FILE": str(token_file)}
        variables |= {"AWS_ENDPOINT_URL": server.url, "AWS_ACCESS_KEY_ID": ""}
        cli(node.address, "backup", "s3://backups/role", **variables)
        same(tokens[:2], ["secret-of-pod-0", "secret-of-pod-1"], "each renewal reads the token again")
        server.fault = lambda request: request.refuse(400, "InvalidIdentityToken")
        fails("InvalidIdentityToken", node.address, "restore", "s3://backups/role", **variables)


def stopped_node(store, _):
    with running("--data-dir", str(store.folder / "stopped")) as node:
        fill(node)
        node.stop()
    cli("disk", "backup", store.folder / "stopped", "s3://backups/stopped")
    restores("s3://backups/stopped")


def interrupted_copy(store, _):
    """The node drops a copy that is not read for 30 s. The backup then replaces the parts that it has sent."""
    stalls = [32]

    def stall(request):
        if stalls and request.query.get("partNumber") == "1":
            time.sleep(stalls.pop())

    with strong_mode("--threads", "1") as cluster, proxy(store, stall) as server:
        fill(cluster.nodes[0], [])
        output = cli(cluster.nodes[0].address, "backup", "s3://backups/again", AWS_ENDPOINT_URL=server.url)
    same("starts again" in output, True, output)
    restores("s3://backups/again", [])


def schedule(store, _):
    """All three nodes are lost with their disks."""
    options = ["--threads", "1", "--backup-dir", "s3://backups/nightly", "--backup-every", "2s", "--backup-keep", "2"]
    with strong_mode(*options) as cluster:
        fill(cluster.nodes[0])

        def last():
            return (cluster.nodes[0].status(10)["last_backup"] or {}).get("path")

        for _ in range(2):
            before = last()
            eventually(lambda before=before: last() != before, "another backup", 60, 0.1)
    same(len(store.complete("nightly")) in (2, 3), True, f"the backups that are kept: {store.complete('nightly')}")
    restores(f"s3://backups/nightly/{store.complete('nightly')[-1]}")


CHECKS = [round_trip, mistakes, retries, failures, retention, overtaken, profile_and_tls, web_identity, stopped_node]
CHECKS += [schedule, interrupted_copy, kills]


@contextlib.contextmanager
def started_store():
    """Replaces the user's AWS settings, so that this process and its children reach only the store."""
    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        store = Store(Path(folder))
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            del os.environ[name]
        os.environ.update(HOME=folder, AWS_ENDPOINT_URL=f"http://127.0.0.1:{store.port}")
        os.environ.update(AWS_ACCESS_KEY_ID=KEY_ID, AWS_SECRET_ACCESS_KEY=SECRET)
        try:
            store.start()
            yield store
        finally:
            if hasattr(store, "process"):
                store.process.kill()


def main():
    with started_store() as store, running() as node:
        fill(node)
        for check in CHECKS:
            if check.__name__ in sys.argv or len(sys.argv) == 1:
                print(check.__name__, flush=True)
                check(store, node)
    print(passed())


if __name__ == "__main__":
    main()
