"""Validates the Helm chart, and runs docs/guides/KUBERNETES.md while clients write. No acknowledged write may be lost.

The control plane is real, and the pods are local processes. Needs root, iproute2, openssl, helm, kubectl, etcd,
kube-apiserver, kube-controller-manager and kube-scheduler.
"""

import argparse
import base64
import itertools
import json
import os
import re
import shutil
import signal
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from checked import passed, same
from kubernetes_control_plane import MACHINES, ControlPlane
from kubernetes_kubelet import Kubelet, http_get

from cluster import eventually

CHART = "deploy/helm/trellis"
TOOLS = ["ip", "openssl", "helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]
STEP_SECONDS_MAX = 400
# `kubectl exec POD -- COMMAND` needs a real kubelet.
KUBECTL = 'kubectl() { if [ "$1" = exec ]; then sh "pods/exec-${2#pod/}" "${@:4}"; else command kubectl "$@"; fi; }\n'
VALID_VALUES = [
    {},
    {"replicas": 1, "spread": {"machines": "preferred"}, "config": None, "resources": None},
    {
        "fullnameOverride": "no",
        "image": {"repository": "localhost:5050/trellis", "tag": "1", "pullSecrets": ["registry"]},
        "config": {
            "cluster-name": "shop",
            "threads": 2,
            "max-memory": 2_000_000_000,
            "memcached-port": 11211,
            "grpc-port": 50051,
            "sentinel-name": ["a", "b"],
            "commands": {"report": ["/bin/echo", '<"daily">']},
        },
        "keyspaces": [
            {"name": "ledger", "prefix": 'a"\\\n{é}', "mode": "strong", "shards": 4, "history": 100},
            {"name": "cache", "db": 1, "evict": False},
        ],
        "sentinel": {"enabled": True},
        "serviceMonitor": {"enabled": True, "secretName": "metrics", "labels": {"release": "prometheus"}},
        "persistence": {"size": "1Ti", "storageClassName": "fast"},
        "spread": {"zones": "required"},
        "nodeSelector": {"pool": "cache"},
        "tolerations": [{"key": "cache", "operator": "Exists"}],
        "priorityClassName": "high",
        "podAnnotations": {"team": "shop"},
        "extraEnv": [{"name": "RUST_LOG", "value": "debug"}],
    },
]
INVALID_VALUES = {
    "replicas=0": "replicas",
    "replica=5": "replica",
    "keyspaces[0].name=q,keyspaces[0].mode=raft": "mode",
    "config.node-id=a": "config.node-id is set by the chart",
    "config.cluster-name=a b": "cluster-name",
    "serviceMonitor.enabled=true": "serviceMonitor.secretName",
    "fullnameOverride=1st": "DNS label",
}


def shell(script, check=True):
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": STEP_SECONDS_MAX}
    result = subprocess.run(["bash", "-eo", "pipefail", "-c", KUBECTL + script], check=False, **options)
    assert (result.returncode == 0) == check, f"exit code {result.returncode}:\n{script}\n{result.stdout}"
    return result.stdout


def validate(values):
    """Lints the chart, submits its objects and hooks as a dry run, and gives its configuration to the node."""
    shell(f"helm lint --strict {CHART} -f {values}")
    shell(f"helm template other {CHART} -f {values} > rendered.yaml")
    dry_run = "kubectl create -f rendered.yaml --dry-run=server --validate=strict --warnings-as-errors -o json"
    objects = json.loads("[" + shell(dry_run).replace("}\n{", "},{") + "]")
    (config,) = (item["data"]["trellis.toml"] for item in objects if item["kind"] == "ConfigMap")
    local = re.sub(r"/etc/trellis/(?:auth/|(tls/))", lambda found: "certs/" if found[1] else "", config)
    Path("trellis.toml").write_text(local.replace("ca.crt", "ca.pem").replace("/var/lib/trellis", "data"))
    shell("trellis --config trellis.toml --node-id trellis-0 --advertise localhost --check-config")


class Load:
    """Writes to an ordinary and a strong keyspace through the service and through Sentinel, as the user `shop`."""

    def __init__(self):
        login = {"username": "shop", "password": Path("shop-password").read_text()}
        tls = {"ssl": True, "ssl_ca_certs": "certs/ca.pem", "ssl_check_hostname": True}
        options = {**login, **tls, "socket_timeout": 10, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
        sentinel = Sentinel([("trellis-sentinel.default.svc", 26379)], sentinel_kwargs=options)
        self.clients = {
            "service": redis.Redis("trellis.default.svc", 5000, **options),
            "sentinel": sentinel.master_for("mymaster", **options),
        }
        self.acknowledged, self.errors = {name: [] for name in self.clients}, []
        for name in self.clients:
            threading.Thread(target=self.write, args=[name], daemon=True).start()

    def write(self, name):
        for number in itertools.count():
            key = f"{('shop', 'bull')[number % 2]}:{name}:{number}"
            try:
                self.clients[name].set(key, key)
                self.acknowledged[name].append(key)
            except redis.RedisError as error:
                self.errors.append(error)
                time.sleep(0.5)
            time.sleep(0.1)

    def verify(self):
        for name, keys in self.acknowledged.items():
            goal = len(keys) + 10
            eventually(lambda keys=keys, goal=goal: len(keys) >= goal, f"writes through the {name} succeed", 60)
            for start in range(0, goal, 200):
                batch = keys[start : start + 200]
                values = self.clients[name].mget(batch)
                same([key for key, value in zip(batch, values, strict=True) if value != key.encode()], [], "lost keys")
        return f"{sum(map(len, self.acknowledged.values()))} writes kept, {len(self.errors)} failed"


class Scenario:
    def __init__(self, api, programs):
        self.api, self.load, self.stops = api, None, []
        self.kubelet = Kubelet(api, Path("pods").resolve(), programs, self.before_stop)
        self.sections = {}
        for section in (ROOT / "docs/guides/KUBERNETES.md").read_text().split("\n## "):
            if blocks := re.findall(r"```sh\n(.*?)```", section, re.DOTALL):
                self.sections[section.split("\n")[0]] = "".join(blocks)

    def follow(self, heading):
        self.stops.clear()
        shell(self.sections.pop(heading))

    def admin(self, pod, path):
        tls = (ssl.create_default_context(cafile="certs/ca.pem"), "member.trellis")
        login = {"Authorization": f"Bearer {Path('password').read_text()}"}
        return json.loads(http_get(pod.address, 15000, path, tls, login)[1])

    def before_stop(self, pod, code):
        if not pod.name.startswith("trellis-"):
            return
        status = self.admin(pod, "/v1/status")
        (own,) = (member for member in status["members"] if member["id"] == pod.name)
        self.stops.append({"pod": pod.name, "hook": code, "has_data": bool(own["holds"] or status["groups"])})

    def check(self, step, count):
        """The members are exactly the pods, each partition is in all their zones, and every write can be read."""
        pods = [self.kubelet.pod(f"trellis-{ordinal}") for ordinal in range(count)]
        zones = {pod.name: MACHINES[pod.spec["nodeName"]] for pod in pods}

        def is_settled(pod):
            status = self.admin(pod, "/v1/status")
            members = {member["id"]: member["zone"] for member in status["members"] if member["state"] != "left"}
            return status["safe_to_stop"] and members == zones

        eventually(lambda: all(map(is_settled, pods)), f"{step}: the members are {zones}", 120, 1)
        ring = self.admin(pods[0], "/v1/ring")["partitions"]
        spread = {len({zones[id] for id in run["replicas"]}) for run in ring}
        same(spread, {len(set(zones.values()))}, f"{step}: zones per partition")
        print(f"{step}: {self.load.verify()}", flush=True)

    def check_stops(self, ordinals, has_data):
        expected = [{"pod": f"trellis-{ordinal}", "hook": 0, "has_data": has_data} for ordinal in ordinals]
        same(sorted(self.stops, key=lambda stop: stop["pod"]), expected, "stopped pods")

    def check_monitor(self):
        """Scrapes every target as the ServiceMonitor describes."""

        def secret(selector):
            return base64.b64decode(self.api.get(f"secrets/{selector['name']}")["data"][selector["key"]]).decode()

        spec = self.api.get("servicemonitors/trellis", "apis/monitoring.coreos.com/v1")["spec"]
        labels = ",".join(f"{name}={value}" for name, value in spec["selector"]["matchLabels"].items())
        (service,) = self.api.get(f"services?labelSelector={labels}")["items"]
        same(service["metadata"]["labels"][spec["jobLabel"]], "trellis", "the job of the alert rules")
        (endpoint,) = spec["endpoints"]
        (port,) = (port["targetPort"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
        context = ssl.create_default_context(cadata=secret(endpoint["tlsConfig"]["ca"]["secret"]))
        login = f"{secret(endpoint['basicAuth']['username'])}:{secret(endpoint['basicAuth']['password'])}"
        headers = {"Authorization": f"Basic {base64.b64encode(login.encode()).decode()}"}
        tls = (context, endpoint["tlsConfig"]["serverName"])
        page = http_get(self.kubelet.pod("trellis-0").address, port, endpoint["path"], tls, headers)[1]
        same("\ntrellis_safe_to_stop " in page, True, "metrics")

    def check_budget(self):
        budget = self.api.get("poddisruptionbudgets/trellis", "apis/policy/v1")["status"]
        same((budget["expectedPods"], budget["disruptionsAllowed"]), (3, 1), "the disruption budget")

    def check_unsafe_stop(self):
        """A deleted pod keeps running beyond the first 10 s of its hook while another member is frozen."""
        self.stops.clear()
        deleted, frozen = self.kubelet.pod("trellis-0"), self.kubelet.pod("trellis-1")
        shell("kubectl delete pod trellis-0 --wait=false")
        assert deleted.deleted.wait(60)
        os.kill(frozen.pid, signal.SIGSTOP)
        time.sleep(14)
        same((self.stops, deleted.process.poll()), ([], None), "the node runs while it is not safe to stop")
        os.kill(frozen.pid, signal.SIGCONT)
        eventually(lambda: self.kubelet.pod("trellis-0") is not deleted, "the pod is replaced", 120, 0.5)
        shell("kubectl wait pod/trellis-0 --for=condition=Ready --timeout=2m")
        self.check_stops([0], has_data=True)

    def check_small_cluster(self):
        """Without TLS and under another name, scales from one node to two and back, with one copy of each key."""
        values = "auth.secretName=trellis,config.cluster-name=small,config.replication-factor=1"
        cli = "kubectl exec small-0 -- trellis-cli --password-file /etc/trellis/auth/password --cluster-name small"
        keys = [f"key{number}" for number in range(50)]
        shell(f"helm install small {CHART} --set {values},replicas=1 --wait")
        shell(f"{cli} mset {' '.join(f'{key} {key}' for key in keys)}")
        for replicas in (2, 1):
            shell(f"helm upgrade small {CHART} --set {values},replicas={replicas} --wait")
        same(shell(f"{cli} mget {' '.join(keys)}").split(), keys, "keys of the small cluster")
        members = json.loads(shell(f"{cli} status --json"))["members"]
        same([member["id"] for member in members if member["state"] != "left"], ["small-0"], "its members")

    def run(self):
        self.follow("Create the secrets")
        self.follow("Install")
        validate("values.yaml")
        for values in VALID_VALUES:
            Path("other.json").write_text(json.dumps(values))
            validate("other.json")
        for values, message in INVALID_VALUES.items():
            same(message in shell(f"helm template trellis {CHART} --set '{values}'", check=False), True, values)
        self.load = Load()
        self.check("install", 3)
        same(len({MACHINES[pod.spec["nodeName"]] for pod in self.kubelet.pods.values()}), 3, "zones of the pods")
        self.check_monitor()
        self.check_budget()

        self.check_unsafe_stop()
        self.check("replaced pod", 3)

        self.follow("Scale up")
        self.check_stops([], has_data=True)
        self.check("scale up", 5)

        self.follow("Update")
        self.check_stops(range(5), has_data=True)
        same(self.admin(self.kubelet.pod("trellis-0"), "/v1/status")["memory_max_bytes"], 900 << 20, "the new setting")
        self.check("update", 5)

        self.follow("Scale down")
        self.check_stops([3, 4], has_data=False)
        self.check("scale down", 3)

        # One member returns with its old volume, and one with an empty volume.
        shell("helm rollback trellis 3 --wait")
        self.check("scale up again", 5)
        self.stops.clear()
        shell("helm rollback trellis 4 --wait")
        self.check_stops([3, 4], has_data=False)
        self.check("scale down by a rollback", 3)

        self.follow("Restart all nodes")
        self.check("restart", 3)
        same(self.sections, {}, "examples that were not run")
        self.check_small_cluster()


def abort(error):
    """Ends the test at once, also from another thread. The end of PID 1 ends all other processes."""
    traceback.print_exception(error)
    for log in sorted(Path("pods").glob("*/log"), key=lambda log: log.stat().st_mtime)[-8:]:
        print(f"--- {log.parent.name}", *log.read_text().splitlines()[-15:], sep="\n", flush=True)
    os._exit(1)


def run_isolated(binary, folder):
    os.chdir(folder)
    Path("deploy").symlink_to(ROOT / "deploy")
    programs = folder / "bin"
    programs.mkdir()
    programs.chmod(0o755)
    for name in ("trellis", "trellis-cli"):
        shutil.copy(binary.parent / name, programs)
    path = f"{programs}:{os.environ['PATH']}"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(folder))
    shell("ip link set lo up")
    api = ControlPlane(folder / "control-plane")
    api.start(eventually)
    Scenario(api, programs).run()
    print(passed(), flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=os.environ.get("TRELLIS_BIN", ROOT / "target/release/trellis"))
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.folder:
        threading.excepthook = lambda hook: abort(hook.exc_value)
        sys.excepthook = lambda _kind, error, _traceback: abort(error)
        run_isolated(arguments.bin, arguments.folder)
        return
    if missing := [str(tool) for tool in [*TOOLS, arguments.bin.resolve()] if not shutil.which(tool)]:
        parser.error(f"not found: {', '.join(missing)}")
    if os.geteuid() != 0:
        parser.error("the namespaces need root")
    with tempfile.TemporaryDirectory(prefix="trellis-kubernetes-") as folder:
        namespaces = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
        command = [sys.executable, __file__, "--bin", arguments.bin.resolve(), "--folder", folder]
        sys.exit(subprocess.run([*namespaces, *command], check=False).returncode)


if __name__ == "__main__":
    main()
