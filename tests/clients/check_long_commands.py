"""Long commands take effect once and cause no failover, and collections of any size fit in a backup."""

import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor

from checked import passed, same
from every_kind import errors, send
from resp import Connection, Refusal, command
from strong_cluster import strong_cluster

from cluster import cli_bin, cluster, eventually

# Writes, publishes, and runs for ARGV[1] seconds.
SLOW = """
local count = redis.call('INCR', KEYS[1])
redis.call('PUBLISH', 'runs', count)
local stop = os.clock() + ARGV[1]
while os.clock() < stop do end
return count
"""
MODES = [("cache:", "one"), ("cache:", "quorum"), ("s:", "one")]


def connect(node, level="one"):
    client = Connection(node.host, node.port, 60)
    client.ask("TRELLIS", "CONSISTENCY", level)
    return client


def reply(client, *words):
    client.send(command(*words))
    return client.read()


def terms(group):
    return [shard["term"] for shard in group.groups()]


def check_slow_script_runs_once(group):
    subscriber = connect(group.nodes[0])
    subscriber.ask("SUBSCRIBE", "runs")
    for node, (prefix, level) in zip(group.nodes, MODES):
        client, key = connect(node, level), f"{prefix}once:{level}"
        same(client.ask("EVAL", SLOW, 1, key, 1.2), 1, f"{key}: the result")
        same(client.ask("GET", key), b"1", f"{key}: the value")
        client.ask("PUBLISH", "runs", "end")
        same(sorted(subscriber.read()[2] for _ in range(2)), [b"1", b"end"], f"{key}: the messages")


def check_script_kill(group):
    first, second, third = group.nodes
    for prefix, level in MODES:
        key, other = f"{prefix}killed:{level}", connect(third, level)
        same(str(reply(other, "SCRIPT", "KILL")).split()[0], "NOTBUSY", "without a script")
        with ThreadPoolExecutor() as pool:
            endless = pool.submit(reply, connect(first, level), "EVAL", SLOW, 1, key, 1000)
            same(errors(send(second, [["SET", f"other:{n}", n] for n in range(300)])), set(), f"{key}: other keys")
            for node in group.nodes:
                same(b"# Keyspace" in connect(node).ask("INFO"), True, f"{key}: INFO")
            eventually(lambda other=other: reply(other, "SCRIPT", "KILL") == "OK", f"{key}: the script is killed")
            same("SCRIPT KILL" in str(endless.result()), True, f"{key}: {endless.result()}")
        same(other.ask("GET", key), None, f"{key}: the value")


def check_time_limit(group):
    for node, (prefix, level) in zip(group.nodes, MODES):
        client, key = connect(node, level), f"{prefix}limit:{level}"
        error = reply(client, "EVAL", SLOW, 1, key, 1000)
        same("--script-time-limit" in str(error), True, f"{key}: {error}")
        same(client.ask("GET", key), None, f"{key}: the value")


def check_strong_transaction_is_atomic(group):
    node = group.nodes[0]
    # The limit applies to each script. The source counts once towards the size of the transaction.
    sha = connect(node).ask("SCRIPT", "LOAD", SLOW + "--" + "x" * 100_000)
    calls = [["EVALSHA", sha, 1, "s:flow", 0.001]] * 4000
    same(send(node, [["MULTI"], *calls, ["EXEC"]])[-1], list(range(1, 4001)), "a long transaction")
    result = send(node, [["MULTI"], ["DEL", "s:flow"], ["EVALSHA", sha, 1, "s:endless", 1000], ["EXEC"]])[-1]
    same(isinstance(result, Refusal) or all(isinstance(each, Refusal) for each in result), True, f"stopped: {result}")
    same(send(node, [["MGET", "s:flow", "s:endless"]]), [[b"4000", None]], "the values after a stopped transaction")


def check_bounds(group):
    client = connect(group.nodes[0])
    for prefix in ("cache:", "cache:{tag}", "s:"):
        bits, members, result = f"{prefix}bits", f"{prefix}members", f"{prefix}result"
        client.ask("SET", bits, "x" * 1_000_000)
        client.ask("SADD", members, *range(20_000))
        for words in (["BITOP", "OR", result, *[bits] * 5000], ["ZUNIONSTORE", result, 2000, *[members] * 2000]):
            error = reply(client, *words)
            same("nothing was done" in str(error), True, f"{words[0]} {result}: {error}")
        same(client.ask("EXISTS", result), 0, result)


def cli(node, *words):
    done = subprocess.run([cli_bin(), node.address, *words], capture_output=True, text=True, check=False)
    same(done.returncode, 0, f"{words}: {done.stderr}")
    return done.stderr


def check_backup_in_parts():
    """Each list is above the size from which a backup holds it in parts."""
    keys, elements = ["cache:list", "s:list"], [f"{n:1000000}".encode() for n in range(140)]
    with tempfile.TemporaryDirectory(prefix="trellis-") as folder:
        with cluster(1, "--data-dir", f"{folder}/old", "--max-memory", "2gb") as [node]:
            cli(node, "keyspace", "create", "s", "--prefix", "s:", "--mode", "strong")
            writes = [["RPUSH", key, element] for key in keys for element in elements]
            same(errors(send(node, [*writes, *(["EXPIRE", key, 1000] for key in keys)])), set(), "refused writes")
            same("saved 2 keys" in cli(node, "backup", f"{folder}/backup"), True, "the backup")
        with cluster(1, "--data-dir", f"{folder}/new", "--max-memory", "2gb") as [node]:
            for expected in ("restored 2 keys", "2 already existed"):
                same(expected in (summary := cli(node, "restore", f"{folder}/backup")), True, summary)
            for key in keys:
                found = send(node, [["LLEN", key], *(["LINDEX", key, n] for n in range(len(elements)))])
                same(found == [len(elements), *elements], True, f"{key}: the elements")
                same(0 < connect(node).ask("TTL", key) <= 1000, True, f"{key}: the expiry time")


with strong_cluster("--script-time-limit", "3s", "--threads", "2", prefix="s:") as three:
    eventually(lambda: three.groups()[0]["idle"], "the leader is the one that the ring chooses", 30)
    terms_before = terms(three)
    check_slow_script_runs_once(three)
    check_script_kill(three)
    check_time_limit(three)
    check_strong_transaction_is_atomic(three)
    check_bounds(three)
    same(terms(three), terms_before, "the terms")
check_backup_in_parts()
print(passed())
