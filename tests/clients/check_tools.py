"""Checks redis-cli's --rdb, --scan, --pipe and key statistics, trellis-cli's --scan and --pipe, and DUMP payloads.

REDIS_SERVER names the server program, and the redis-cli beside it is used. The default is redis-server. Before Redis
7.4, the RDB file is imported into Trellis instead, and the payloads of streams are not checked.
"""

import os
import random
import re
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path

from checked import passed, same, skipped
from redis_source import differences, execute, fill_every_encoding, fill_mixed, pipeline, random_writes, redis_server
from redis_target import DEBUG, loaded, server_differences, target_of
from resp import Connection, command
from strong_cluster import strong_mode

from cluster import Node, cli_bin, cluster, eventually

SERVER = shutil.which(os.environ.get("REDIS_SERVER", "redis-server"))
REDIS_CLI = Path(SERVER).with_name("redis-cli")
SANITIZE = ("--sanitize-dump-payload", "yes")
LIBRARY = "#!lua name=billing\nredis.register_function('answer', function() return 42 end)"
HANDSHAKE = ["REPLCONF", "capa", "eof", "rdb-only", 1]


def run(program, node, *args, stdin=b"", code=0):
    """Returns standard output, followed by standard error if the program fails."""
    words = [program, "-h", node.host, "-p", str(node.port), *map(str, args)]
    done = subprocess.run(words, input=stdin, capture_output=True, timeout=120, check=False)
    same(done.returncode, code, f"{words}: {done.stderr}")
    return (done.stdout + (done.stderr if code else b"")).decode(errors="replace")


def connect(node):
    return Connection(node.host, node.port, 60)


def fetch(node, option="--rdb", *options):
    FILE.unlink(missing_ok=True)
    run(REDIS_CLI, node, *options, option, FILE)


def check_rdb(source, nodes):
    """Every encoding goes from Redis to Trellis and back."""
    run(cli_bin(), nodes[0], "import", source.folder / "dump.rdb")
    for node in nodes:
        fetch(node)
        if IS_RECENT:
            with loaded(SERVER, FILE, *SANITIZE) as copy:
                same(server_differences(source.connection, copy)[1], [], "a file from --rdb")
                same((copy.ask("FCALL", "answer", 0), differences(copy, node)[1]), (42, []), "its keys and functions")
        else:
            execute(connect(node), [["FLUSHALL"]])
            run(cli_bin(), node, "import", FILE)
            same(differences(source.connection, node)[1], [], "a file from --rdb")
    fetch(nodes[-1], "--functions-rdb")
    same(FILE.read_bytes()[:-8], b"REDIS0011\xf5\x40" + bytes([len(LIBRARY)]) + LIBRARY.encode() + b"\xff", "functions")
    if IS_RECENT:
        with loaded(SERVER, FILE) as copy:
            same((copy.ask("FCALL", "answer", 0), copy.ask("DBSIZE")), (42, 0), "a file from --functions-rdb")


def dump_into(copy, trellis):
    """Restores every key from its payload, which scripts and transactions must also return."""
    for database in [1, 2, 15, 0]:
        execute(trellis, [["SELECT", database]])
        keys = trellis.ask("KEYS", "*")
        payloads = pipeline(trellis, [["DUMP", key] for key in keys])
        sample = slice(0, None, 5)
        in_script = [["EVAL", "return redis.call('dump', KEYS[1])", 1, key] for key in keys[sample]]
        in_transaction = [["MULTI"], *(["DUMP", key] for key in keys[sample]), ["EXEC"]]
        same(pipeline(trellis, in_script) == payloads[sample], True, "DUMP in a script")
        same(pipeline(trellis, in_transaction)[-1] == payloads[sample], True, "DUMP in a transaction")
        times = pipeline(trellis, [["PEXPIRETIME", key] for key in keys])
        restores = [["RESTORE", k, max(at, 0), it, "ABSTTL"] for k, at, it in zip(keys, times, payloads, strict=True)]
        execute(copy, [["SELECT", database], *restores])


def check_dump(source, node):
    """First with the keys that came from Redis, then with some that Trellis built."""
    trellis = connect(node)
    with redis_server(SERVER, *DEBUG, *SANITIZE) as copy:
        if IS_RECENT:
            dump_into(copy.connection, trellis)
            same(server_differences(source.connection, copy.connection)[1], [], "payloads of every encoding")
        writes = [it for it in random_writes(random.Random(1), 300, 50) if it[0] != "PEXPIRE"]
        writes += [["HSET", "h", "a", 1, "b", 2], ["HEXPIRE", "h", 1000, "FIELDS", 1, "a"]] * IS_RECENT
        pipeline(trellis, [["FLUSHALL"], *(it for it in writes if IS_RECENT or it[0][0] != "X")])
        execute(copy.connection, [["FLUSHALL"]])
        dump_into(copy.connection, trellis)
        same(differences(copy.connection, node)[1], [], "payloads of random writes")
    execute(trellis, [["FLUSHALL"]])


def check_pipe_and_scan(node):
    trellis, keys = connect(node), [f"key:{n}" for n in range(2000)]
    for program in (REDIS_CLI, cli_bin()):
        data = b"".join(command("SET", key, "v") for key in keys) + b"RPUSH order a\r\n" + command("RPUSH", "order", "b")
        same(run(program, node, "-n", 3, "--pipe", stdin=data).splitlines()[-1], "errors: 0, replies: 2002", "--pipe")
        output = run(program, node, "-n", 3, "--pipe", stdin=b"INCR order\r\nPING", code=1)
        same(("errors: 1, replies: 2" in output, "WRONGTYPE" in output), (True, True), output)
        same(sorted(run(program, node, "-n", 3, "--scan").split()), sorted([*keys, "order"]), "--scan")
        found = run(program, node, "-n", 3, "--scan", "--pattern", "key:19?").split()
        same(sorted(found), keys[190:200], "--scan with a pattern")
        same(pipeline(trellis, [["SELECT", 3], ["LRANGE", "order", 0, -1], ["FLUSHDB"]])[1], [b"a", b"b"], "the order")


def check_statistics(writer, node):
    trellis = connect(writer)
    execute(trellis, [["CONFIG", "SET", "maxmemory-policy", "allkeys-lfu"]])
    execute(trellis, [["SET", f"k{n}", "x" * n] for n in range(1, 301)] + [["RPUSH", "list", *range(700)]])
    execute(trellis, [["HSET", "hash", *range(10)], ["SADD", "set", 1], ["ZADD", "z", 1, 1], ["XADD", "x", "*", 1, 1]])
    output, size = run(REDIS_CLI, node, "--bigkeys"), trellis.ask("MEMORY", "USAGE", "list")
    for line in ("Sampled 305 keys", "300 strings with 45150 bytes", "1 lists with 700 items", "1 hashs with 5 fields"):
        same(line in output, True, f"{line} in {output[-900:]}")
    same(f"1 lists with {size} bytes" in run(REDIS_CLI, node, "--memkeys"), True, "--memkeys")
    if IS_RECENT:
        same(bool(re.search(r"string +300 +98\.36%", run(REDIS_CLI, node, "--keystats"))), True, "--keystats")
    execute(trellis, [["GET", "k7"]] * 1000 + [["HINCRBY", "hash", 0, 1]] * 300 + [["SET", "k9", 1]] * 80)
    hottest = re.findall(r"hot key found with counter: \d+\s+keyname: \"?(\w+)", run(REDIS_CLI, node, "--hotkeys"))
    same(hottest[:3], ["k7", "hash", "k9"], "--hotkeys")
    execute(trellis, [["FLUSHALL"]])


def check_cluster(source, nodes):
    check_rdb(source, nodes)
    check_dump(source, nodes[-1])
    check_pipe_and_scan(nodes[-1])
    check_statistics(nodes[0], nodes[-1])


def exports_of(node):
    """The IDs of the processes that a node runs."""
    return [int(pid) for task in Path(f"/proc/{node.pid}/task").iterdir() for pid in (task / "children").read_text().split()]


def start_sync(node):
    """Returns a connection that has read the first line of the reply, and that line."""
    connection = connect(node)
    connection.ask(*HANDSHAKE)
    connection.send(command("SYNC"))
    return connection, connection.file.readline()


def check_interruptions(node):
    """The file is larger than the socket buffers, so an export waits for its client."""
    execute(connect(node), [["SET", n, "x" * 1_000_000] for n in range(24)])
    (gone, _), (broken, header), (_, refusal) = (start_sync(node) for _ in range(3))
    same((header[:5], refusal[:5], len(exports_of(node))), (b"$EOF:", b"-BUSY", 2), "the limit on exports")
    gone.close()
    eventually(lambda: len(exports_of(node)) == 1, "an export stops when its client has gone")
    os.kill(exports_of(node)[0], signal.SIGKILL)
    same(header[5:-2] in broken.file.read(), False, "a failed export has no end mark")
    complete, header = start_sync(node)
    same(complete.file.read().endswith(header[5:-2]), True, "a later export is complete")
    execute(connect(node), [["FLUSHALL"]])


def check_one_moment(nodes):
    """Writes during the transfer are not in the file."""
    trellis = connect(nodes[0])
    execute(trellis, [["SET", n, "a" * 500_000] for n in range(48)])
    reader, header = start_sync(nodes[1])
    execute(trellis, [["SET", n, "changed"] for n in range(48)])
    file = reader.file.read()
    same((file.endswith(header[5:-2]), file.count(b"a" * 500_000), b"changed" in file), (True, 48, False), "one moment")


def check_refusals(node):
    replies = pipeline(connect(node), [["SYNC"], HANDSHAKE, ["MULTI"], ["SYNC"], ["EXEC"]])
    same(("cannot be the master" in str(replies[0]), "outside a transaction" in str(replies[-1])), (True, True), replies)
    with redis_server(SERVER, "--replicaof", node.host, str(node.port), "--logfile", "replica.log") as replica:
        log = replica.folder / "replica.log"
        eventually(lambda: "with an error: ERR Trellis cannot be the master" in log.read_text(), "the replica logs why")
        same(b"master_link_status:down" in replica.connection.ask("INFO", "replication"), True, "the replica's link")
    output = run(cli_bin(), node, "--pipe", "--pipe-timeout", 1, stdin=b"*2\r\n$4\r\nECHO\r\n$900\r\nx", code=1)
    same("no reply for 1 seconds" in output, True, output)
    same("Protocol error" in run(cli_bin(), node, "--pipe", stdin=b"*1\r\n$x\r\n", code=3), True, "invalid input")


def check_no_quorum(nodes):
    for node in nodes[1:]:
        node.kill()
    FILE.unlink()
    output = run(REDIS_CLI, nodes[0], "--rdb", FILE, code=1)
    same(("cannot export the data" in output, FILE.exists()), (True, False), output)


def check_security(folder):
    for arguments in (["init", folder], ["node", folder, "a"]):
        subprocess.run([cli_bin(), "certs", *arguments], capture_output=True, check=True)
    (folder / "key").write_text("k" * 32)
    (folder / "password").write_text("admin-password")
    files = {"tls-cert": "a.pem", "tls-key": "a-key.pem", "tls-ca": "ca.pem"}
    files |= {"cluster-key-file": "key", "password-file": "password"}
    node = Node(options=["--node-id", "a", *(f"--{flag}={folder / name}" for flag, name in files.items())])
    try:
        tls = ["--tls", "--cacert", folder / "ca.pem"]
        admin, value = [*tls, "-a", "admin-password"], random.Random(1).randbytes(900_000)
        users = {"reader": ["+@read", "~*"], "shop": ["+@all", "~shop:*"]}
        data = b"".join(command("ACL", "SETUSER", name, "on", ">pw", *rules) for name, rules in users.items())
        for program in (REDIS_CLI, cli_bin()):
            run(program, node, *admin, "--pipe", stdin=data + command("SET", "k", value))
            same(run(program, node, *admin, "--scan"), "k\n", "--scan with TLS")
        same(run(cli_bin(), node, *admin, "--json", "--scan", "--count", 10), '"k"\n', "--scan as JSON")
        fetch(node, "--rdb", *admin)
        same(FILE.read_bytes()[:-8].endswith(value + b"\xff"), True, "--rdb with TLS")
        FILE.unlink()
        for login, word in [([], "NOAUTH"), *((["--user", name, "-a", "pw"], "NOPERM") for name in users)]:
            output = run(REDIS_CLI, node, *tls, *login, "--rdb", FILE, code=1)
            same((word in output, FILE.exists()), (True, False), output)
    finally:
        node.kill()


with tempfile.TemporaryDirectory() as directory, redis_server(SERVER, *DEBUG) as redis:
    FILE, IS_RECENT = Path(directory) / "cluster.rdb", target_of(redis.connection) is not None
    if not IS_RECENT:
        skipped("REDIS_SERVER is older than 7.4, so it loads neither the RDB file nor the payloads of streams")
    fill_every_encoding(redis.connection)
    fill_mixed(redis.connection, 200)
    execute(redis.connection, [["FUNCTION", "LOAD", LIBRARY], ["SAVE"]])
    check_security(Path(directory) / "certs")
    with cluster(1) as members:
        check_cluster(redis, members)
        check_interruptions(members[0])
        check_refusals(members[0])
    with strong_mode() as strong:
        members = strong.leader_first()[:2]
        check_cluster(redis, members)
        check_one_moment(members)
    with cluster(3) as members:
        check_cluster(redis, members[1:])
        check_no_quorum(members)
print(passed())
