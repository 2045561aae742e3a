"""The load generators of the benchmarks. `run` returns requests per second and the p99 latency."""

import csv
import itertools
import json
import subprocess
import tempfile
from functools import partial
from pathlib import Path

import import_paths  # noqa: F401
import stage
from benchmark_servers import ask, output_of

LOAD = ("-c", 50, "-d", 64)
SCRIPT = "return redis.call('INCR', KEYS[1])"
# The commands that valkey-benchmark does not have as a test, or has with other arguments.
COMMANDS = {
    "HSET": "HSET hash element:__rand_int__ xxx",
    "HGET": "HGET hash element:__rand_int__",
    "SADD": "SADD set element:__rand_int__",
    "LPUSH": "LPUSH list xxx",
    "ZADD": "ZADD zset __rand_int__ element:__rand_int__",
    "XADD": "XADD stream * field xxx",
    "EVALSHA": "EVALSHA {sha} 1 counter:__rand_int__",
}
# The write that creates what a command looks up.
PRELOADS = {"GET": "SET", "HGET": "HSET", "LPUSH": None, "XADD": None}


class ValkeyBenchmark:
    """Runs on one thread: with --threads or --cluster, valkey-benchmark rounds its run time up to 250 ms."""

    def __init__(self, _stack, node, keys):
        self.keys, self.sha = keys, ask(node, "SCRIPT", "LOAD", SCRIPT).decode()
        self.program = ["valkey-benchmark", "-h", node.host, "-p", node.port, "-r", keys, *LOAD, "--csv"]

    def arguments(self, command):
        """`command` is a name, or a whole command line."""
        line = COMMANDS.get(command, command).format(sha=self.sha)
        return line.split() if " " in line else ["-t", line.lower()]

    def preload(self, commands):
        for command in dict.fromkeys(filter(None, (PRELOADS.get(command, command) for command in commands))):
            output_of(*self.program, "-P", 100, "-n", self.keys, "--sequential", *self.arguments(command))

    def run(self, command, pipeline, requests):
        output = output_of(*self.program, "-P", pipeline, "-n", requests, *self.arguments(command))
        (report,) = csv.DictReader(output.splitlines())
        return {"rate": float(report["rps"]), "p99_ms": float(report["p99_latency_ms"])}


class OneConnection(ValkeyBenchmark):
    """Valkey's SET is followed by WAIT 1, which is its nearest guarantee to that of strong mode."""

    def __init__(self, stack, node, keys):
        super().__init__(stack, node, keys)
        self.program += ["-c", 1]
        self.waits = b"trellis_version" not in ask(node, "INFO", "server")

    def preload(self, _commands):
        output_of(*self.program, "-P", 100, "-n", self.keys, "--sequential", "-t", "set")

    def run(self, command, pipeline, requests):
        if command != "SET" or not self.waits:
            return super().run(command, pipeline, requests)
        # valkey-benchmark counts each command of the pair as a request.
        result = super().run("-- SET key:__rand_int__ __data__ ; WAIT 1 0", pipeline, 2 * requests)
        return {**result, "rate": result["rate"] / 2}


class TrellisBench:
    """Needs less CPU time than valkey-benchmark, speaks memcached, and adds no hash tags in cluster mode."""

    def __init__(self, _stack, node, keys, protocol="resp", flags=()):
        port = getattr(node, "memcached", None) or node.port
        self.bench = partial(stage.bench, f"{node.host}:{port}", protocol, "-r", keys, *LOAD, *flags)

    def preload(self, _commands=()):
        self.bench("--load-only")

    def run(self, command, pipeline, requests):
        report = self.bench("--mix", command.lower(), "-P", pipeline, "-n", requests, "--warm-up", "0s")
        assert report["commands"][command.lower()]["misses"] == 0, "preloaded keys are missing"
        return {"rate": report["rate"], "p99_ms": report["latency_us"]["p99"] / 1000}


class FullCache:
    """Reads and writes a million keys of 512 bytes with Zipf's distribution, and also returns the hit ratio."""

    def __init__(self, _stack, node, _keys):
        load = ["-r", 1_000_000, "-c", 50, "-d", 512, "--warm-up", "0s"]
        self.bench, self.seeds = partial(stage.bench, node.address, "resp", *load), itertools.count(1)

    def preload(self, _commands):
        self.bench("--load-only")
        self.run(None, 16, 3_000_000)

    def run(self, _command, pipeline, requests):
        mix = ["--mix", "get:70,set:30", "--distribution", "zipfian", "--seed", next(self.seeds)]
        report = self.bench(*mix, "-P", pipeline, "-n", requests)
        reads = report["commands"]["get"]
        hit_ratio = 1 - reads["misses"] / reads["successes"]
        return {"rate": report["rate"], "p99_ms": report["latency_us"]["p99"] / 1000, "hit_ratio": hit_ratio}


class JobQueue:
    """A request is a job that is added and processed. All runs share a process, so that its code stays compiled."""

    def __init__(self, stack, node, _keys, program):
        self.log = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="trellis-")), "log")
        interpreter, script, *arguments = program
        command = [interpreter, Path(__file__).with_name(script), str(node.port), *arguments]
        with self.log.open("w") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.process = stack.enter_context(subprocess.Popen(command, text=True, **pipes))

    def preload(self, _commands):
        self.run(None, 1, 1_000)

    def run(self, _command, _pipeline, requests):
        print(requests, file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"the job queue failed: {self.log.read_text()[-2000:]}"
        return json.loads(line)


BullMQ = partial(JobQueue, program=("node", "benchmark_bullmq.mjs"))
ContendedWatch = partial(JobQueue, program=("node", "benchmark_watch.mjs"))
Sidekiq = partial(JobQueue, program=("ruby", "benchmark_sidekiq.rb", "50"))
SerialSidekiq = partial(JobQueue, program=("ruby", "benchmark_sidekiq.rb", "1"))
