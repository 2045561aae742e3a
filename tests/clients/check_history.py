"""Checks key histories and signed writes, and that trellis-cli and examples/verify_history.py find the same faults."""

import contextlib
import copy
import json
import random
import runpy
import socket
import subprocess
import sys
import tempfile
from hashlib import sha256
from http.client import HTTPConnection
from pathlib import Path

import redis
from checked import passed, same
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from cluster import Node, cli_bin, eventually, met

ROOT = Path(__file__).resolve().parents[2]
VERIFIER = ROOT / "examples" / "verify_history.py"
example = runpy.run_path(str(VERIFIER))
ZERO = "0" * 64


def run(*command, code=0, stdin=""):
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=60, check=False)
    same(done.returncode, code, f"{command}: {done.stderr}")
    return (done.stderr if code else done.stdout).strip()


def cli(node, *args, code=0):
    return run(cli_bin(), node.address, *args, code=code)


def http(node, method, path, body=None, login=None):
    with contextlib.closing(HTTPConnection(node.admin, timeout=60)) as connection:
        connection.request(method, path, body, {"Authorization": f"Bearer {login}"} if login else {})
        response = connection.getresponse()
        return response.status, response.read()


def create(node, name, login=None, **fields):
    rule = json.dumps({"prefix": f"{name}:", "mode": "strong", "history": True, **fields})
    status, body = http(node, "PUT", f"/v1/keyspaces/{name}", rule, login)
    same(status // 100, 2, body)
    return redis.Redis(node.host, node.port, db=fields.get("db", 0))


def history(node, key, query=""):
    return json.loads(node.http(f"/v1/history/{key}?values=true&{query}", 30))


def operations(node, key):
    chain = history(node, key)
    example["verify"](chain, None, [])
    return " ".join(entry["operation"] for entry in chain["entries"])


def verify_with_both(folder, chain, *options, fault=None):
    file = folder / "chain.json"
    file.write_text(json.dumps(chain))
    for verifier in ([cli_bin(), "history", "--verify"], [sys.executable, VERIFIER]):
        output = run(*verifier, file, *options, code=1 if fault else 0)
        same(output.startswith(f"height {fault}" if fault else "verified"), True, f"{fault}: {output}")


def signed_path(node, private_key, key, value):
    chain = history(node, key)
    entry = {
        "height": chain["head"]["height"] + 1,
        "prev_hash": chain["head"]["hash"],
        "keyspace_id": chain["keyspace_id"],
        "operation": "set",
        "ttl_ms": 0,
        "value_hash": sha256(value).hexdigest(),
    }
    signer = private_key.public_key().public_bytes_raw().hex()
    signature = private_key.sign(example["statement"](chain, entry)).hex()
    return f"/v1/kv/{key}?if_head={entry['prev_hash']}&signer={signer}&signature={signature}"


def check_vector(folder):
    blocks = (ROOT / "docs" / "reference" / "HISTORY.md").read_text().split("```")
    chain = json.loads(blocks[-2].removeprefix("json"))
    same(example["statement"](chain, chain["entries"][0]), bytes.fromhex(blocks[-4].removeprefix("text")), "statement")
    verify_with_both(folder, chain)


def check_every_change_is_recorded(node):
    client = create(node, "h")
    client.rpush("h:list", *range(2000))
    client.rpush("h:list", "x")
    client.expire("h:list", 1000)
    client.lmove("h:list", "h:moved")
    client.rename("h:list", "h:renamed")
    client.lpop("h:moved")
    client.delete("h:moved")
    client.pexpire("h:renamed", 20)
    client.hset("h:hash", mapping={"a": 1, "b": 2})
    client.hpexpire("h:hash", 20, "a")
    eventually(lambda: not client.exists("h:renamed"), "the key expires")
    eventually(lambda: operations(node, "h:hash") == "store edit edit", "the field expires")
    client.eval("redis.call('incr', KEYS[1]); redis.call('incr', KEYS[1]); redis.call('set', 'h:renamed', 1)", 1, "h:n")
    for undone in (("FLUSHALL",), ("EVAL", "redis.call('incr', KEYS[1]); redis.call('get', 'outside')", 1, "h:n")):
        with contextlib.suppress(redis.ResponseError):
            client.execute_command(*undone)
    same(operations(node, "h:list"), "store edit ttl edit delete", "a list")
    same(operations(node, "h:moved"), "store delete", "a second key")
    same(operations(node, "h:renamed"), "store ttl expire set", "an undeclared key after its expiry")
    same((operations(node, "h:n"), client.get("h:n")), ("set set", b"2"), "a script")
    same(len(example["data"](history(node, "h:list")["entries"][1]["value"])) < 32, True, "an edit is small")
    same(http(node, "GET", "/v1/kv/h:list?height=1")[0], 409, "a collection at a height")
    same(http(node, "GET", "/v1/history/outside")[0], 404, "no keyspace")
    same(cli(node, "history", "outside", code=1).split()[0], "NOHISTORY", "no keyspace")


def check_random_writes(node):
    client, rng, values = create(node, "r", db=3, shards=2), random.Random(1), [None]
    for _ in range(40):
        data = rng.randbytes(rng.choice([1, 300, 70_000]))
        name, *args = rng.choice([("SET", data), ("APPEND", data), ("SETRANGE", 500, data), ("DEL",), ("EXPIRE", 999)])
        changed, value = client.pipeline().execute_command(name, b"r:\xff", *args).get(b"r:\xff").execute()
        if changed:
            values.append(value)
    for height, value in enumerate([*values, None]):
        status, body = http(node, "GET", f"/v1/kv/r:%FF?db=3&height={height}")
        same(None if status == 404 else body, value, f"height {height}")
    same(cli(node, "history", b"r:\xff", "--db", "3", "--verify").split()[0], "verified", "a binary key")


def check_retention_and_conditions(node, folder):
    pipeline = create(node, "p", history=1100).pipeline(transaction=False)
    for _ in range(1200):
        pipeline.incr("p:n")
    pipeline.execute()
    chain = json.loads(cli(node, "history", "p:n", "--json"))
    same([entry["height"] for entry in chain["entries"]], list(range(101, 1201)), "all pages")
    verify_with_both(folder, chain)
    page = history(node, "p:n", "cursor=500&limit=2")
    same(([entry["value"] for entry in page["entries"]], page["cursor"]), (["501", "502"], "502"), "a page")
    same(http(node, "GET", "/v1/kv/p:n?height=100")[0], 410, "a trimmed height")
    same(cli(node, "get", "p:n", "--height", "101"), "101", "the oldest height")
    old = chain["head"]["hash"]
    new = json.loads(cli(node, "put", "p:n", "x", "--if-head", old, "--json"))["hash"]
    for method, head, status in (("PUT", old, 412), ("DELETE", old, 412), ("PUT", "", 400), ("DELETE", new, 200)):
        same(http(node, method, f"/v1/kv/p:n?if_head={head}")[0], status, f"{method} at {head}")
    same([http(node, "PUT", f"/v1/kv/p:new?if_head={ZERO}")[0] for _ in range(2)], [200, 412], "a first write")
    client = create(node, "one", history=1)
    client.set("one:k", 1, px=1)
    eventually(lambda: operations(node, "one:k") == "set expire", "an expiry keeps the previous entry")
    client.set("one:k", 2)
    same(operations(node, "one:k"), "set", "both entries are trimmed")


def check_signatures(node, key_file, signer):
    run(cli_bin(), "keygen", key_file, code=2)
    same((run(cli_bin(), "keygen", "--show", key_file), key_file.stat().st_mode & 0o777), (signer, 0o600), "key file")
    client = create(node, "s", signers=[signer])
    path = signed_path(node, load_pem_private_key(key_file.read_bytes(), None), "s:k", b"1")
    for request in (
        ("PUT", path, b"2"),
        ("PUT", path + "&ttl=1s", b"1"),
        ("PUT", path.replace("s:k", "s:other"), b"1"),
        ("DELETE", path),
        ("PUT", signed_path(node, Ed25519PrivateKey.generate(), "s:k", b"1"), b"1"),
        ("PUT", f"/v1/kv/s:k?if_head={ZERO}"),
        ("PUT", "/v1/kv/s:k"),
    ):
        same(http(node, *request)[0], 403, request)
    same([http(node, "PUT", path, b"1")[0] for _ in range(2)], [200, 412], "a replay")
    pipeline = client.pipeline(transaction=False).set("s:k", 2).delete("s:k").expire("s:k", 1).rename("s:k", "s:to")
    pipeline.sadd("s:set", 1).rename("s:k", "outside").eval("redis.call('del', 's:k')", 0)
    for reply in pipeline.execute(raise_on_error=False):
        same("only signed writes" in str(reply), True, reply)
    with socket.create_connection((node.host, node.memcached), 30) as memcached:
        memcached.sendall(b"delete s:k\r\n")
        same("only signed writes" in memcached.makefile().readline(), True, "memcached")
    same((client.get("s:k"), operations(node, "s:k")), (b"1", "set"), "refused writes change nothing")
    same(http(node, "DELETE", "/v1/keyspaces/s?force=true")[0] // 100, 2, "drop")
    create(node, "s", signers=[signer])
    same(http(node, "PUT", path, b"1")[0], 403, "a replay in a recreated keyspace")
    cli(node, "put", "s:k", "1", "--ttl", "1ms", "--sign", key_file)
    eventually(lambda: not client.exists("s:k"), "a signed key expires")
    for args in (("put", "s:k", "2"), ("delete", "s:k"), ("put", "s:k", "3")):
        cli(node, *args, "--sign", key_file)
    same(operations(node, "s:k"), "set expire set delete set", "signed writes")


def rewrite_last(chain, **fields):
    """Changes the last entry and recomputes the hashes."""
    chain = copy.deepcopy(chain)
    entry = chain["entries"][-1]
    entry.update(fields)
    signed = bytes.fromhex((entry["signer"] or "") + (entry["signature"] or ""))
    digest = sha256(example["statement"](chain, entry) + entry["time_ms"].to_bytes(8) + signed)
    entry["hash"] = chain["head"]["hash"] = digest.hexdigest()
    return chain


def check_faults(node, folder, signer):
    cli(node, "history", "s:k", "--export", folder / "export.json")
    chain = json.loads((folder / "export.json").read_text())
    entries, head = chain["entries"], chain["head"]["hash"]
    verify_with_both(folder, chain, "--head", head, "--signer", signer)
    for n in (0, 2, 4):
        for changed in ([], [entries[n] | {"time_ms": 1}], [entries[n] | {"value": "changed"}]):
            verify_with_both(folder, chain | {"entries": entries[:n] + changed + entries[n + 1 :]}, fault=f"{n + 1}:")
    verify_with_both(folder, chain | {"entries": [entries[n] for n in (0, 1, 3, 2, 4)]}, fault="3:")
    verify_with_both(folder, chain | {"key": "s:other"}, fault="1:")
    verify_with_both(folder, chain | {"entries": entries[:4], "head": entries[3]}, "--head", head, fault="4:")
    unsigned = rewrite_last(chain, signer=None, signature=None)
    verify_with_both(folder, unsigned, "--signer", signer, fault="5: the entry is not signed")
    verify_with_both(folder, rewrite_last(unsigned, prev_hash=ZERO), fault="5: the entry does not link")
    verify_with_both(folder, rewrite_last(unsigned, operation="expire"), fault="5: the expiry")
    verify_with_both(folder, rewrite_last(chain, ttl_ms=1), fault="5: the signature")


def check_restore(node, restored, key_file, signer):
    backup = key_file.with_name("backup")
    cli(node, "backup", backup)
    cli(restored, "restore", backup)
    for key in ("s:k", "h:list", "one:k"):
        same(history(restored, key)["entries"], history(node, key)["entries"], "a restored chain")
    cli(restored, "delete", "s:k", "--sign", key_file)
    same("heights 1 to 6" in cli(restored, "history", "s:k", "--verify", "--signer", signer), True, "it continues")


def check_failover(start):
    nodes = [start("n0")]
    create(nodes[0], "f", history=3).pipeline().incr("f:n").incr("f:n").incr("f:n").execute()
    nodes += [start(name, nodes[0].address) for name in ("n1", "n2")]
    eventually(lambda: all(met(node, nodes) for node in nodes), "the nodes meet", 30)

    def group():
        return json.loads(nodes[0].http("/v1/keyspaces/f", 30))["groups"][0]

    eventually(lambda: sum(member["voter"] for member in group()["members"]) == 3, "three voters", 60, 0.2)
    cli(nodes[1], "put", "f:n", "4")
    before = history(nodes[2], "f:n")
    nodes.pop(0).kill()
    eventually(lambda: http(nodes[0], "GET", "/v1/history/f:n")[0] == 200, "a leader answers", 30)
    same(history(nodes[0], "f:n"), before, "the chain on a replica that joined later")
    cli(nodes[1], "delete", "f:n", "--if-head", before["head"]["hash"])
    same(operations(nodes[0], "f:n"), "set set delete", "it continues")


def check_permissions(start, folder):
    users = (("root", "--right", "admin"), ("reader", "--right", "read", "--keys", "a:own"))
    (folder / "users").write_text("\n".join(run(cli_bin(), "user", *user, stdin="secret") for user in users))
    (folder / "password").write_text("secret")
    node = start("secured", "--users-file", folder / "users")
    create(node, "a", "root:secret")
    statuses = {"history/a:own": 200, "history/a:k": 403, "kv/a:k?height=1": 403, "%68istory/a:k": 400}
    for path, status in statuses.items():
        same(http(node, "GET", f"/v1/{path}", login="reader:secret")[0], status, path)
    for args in (("history", "a:k"), ("put", "a:own", "1", "--if-head", ZERO)):
        error = cli(node, *args, "--user", "reader", "--password-file", folder / "password", code=1)
        same(error.split()[0], "NOPERM", args)


def main(folder, stack):
    def start(name, *options):
        node = Node(options=[*options, "--threads", "1", "--data-dir", folder / name], log=folder / f"{name}.log")
        stack.callback(node.kill)
        eventually(node.ready, "the node is ready", 60, 0.1)
        return node

    node, key_file = start("first", "--memcached-port", "0"), folder / "signer.key"
    check_every_change_is_recorded(node)
    check_random_writes(node)
    check_retention_and_conditions(node, folder)
    signer = run(cli_bin(), "keygen", key_file)
    check_signatures(node, key_file, signer)
    node.kill()
    node = start("first")
    check_faults(node, folder, signer)
    check_vector(folder)
    check_restore(node, start("restored"), key_file, signer)
    check_permissions(start, folder)
    check_failover(start)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        main(Path(directory), cleanup)
    print(passed())
