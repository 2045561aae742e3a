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
import tomllib
import traceback
from pathlib import Path

import redis
import yaml
from redis.backoff import NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

ROOT = Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "clients"))

from checked import passed, same
from kubernetes_control_plane import MACHINES, ControlPlane
from kubernetes_kubelet import ASSIGNED_USER, Kubelet, Pod, http_get

from cluster import eventually

CHART = "deploy/helm/trellis"
TOOLS = ["ip", "openssl", "helm", "kubectl", "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler"]
PARTS = ["values", "guide", "sync", "maintenance", "strong"]
STEP_SECONDS_MAX = 400
# Three times as long as leaderless nodes wait before they form a cluster with a majority of their seeds.
FORMING_SECONDS = 30
LOGIN = "--password-file /etc/trellis/auth/password --tls-ca /etc/trellis/tls/ca.crt"
# `kubectl exec POD -- COMMAND` needs a real kubelet.
KUBECTL = 'kubectl() { if [ "$1" = exec ]; then sh "pods/exec-${2#pod/}" "${@:4}"; else command kubectl "$@"; fi; }\n'
TLS = {"tls": {"secretName": "trellis-tls"}}
ON_LINUX = {"key": "kubernetes.io/os", "operator": "NotIn", "values": ["windows"]}
AWAY_FROM_SHOP = {"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "shop"}}}
POLICY_VALUES = {
    "assignedUser": True,
    "podSecurityContext": {"fsGroupChangePolicy": "OnRootMismatch"},
    "securityContext": {"privileged": False},
    "podLabels": {"team": "no", "cost-center": "0100"},
    "affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchExpressions": [ON_LINUX]}]}
        },
        "podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [AWAY_FROM_SHOP]},
    },
    "service": {"type": "NodePort", "annotations": {"note": 'a: "b"\n{{ c }}'}},
    "serviceAccount": {"create": True, "annotations": {"role": "1"}},
    "networkPolicy": {"enabled": True, "admin": [{"namespaceSelector": {}}], "egress": [{"ports": [{"port": 443}]}]},
    "extraVolumes": [{"name": "scratch", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "scratch", "mountPath": "/var/lib/scratch"}],
}
VALID_VALUES = [
    {},
    {"config": {"insecure": True}},
    {**TLS, "replicas": 1, "spread": {"machines": "preferred"}, "config": None, "resources": None},
    # `helm upgrade --reuse-values` supplies no defaults for values that the installed chart lacks.
    {**TLS, **dict.fromkeys([*POLICY_VALUES, "backup"])},
    {**TLS, **POLICY_VALUES},
    {**TLS, "mode": "strong", "replicas": 200, "config": {"replication-factor": "all"}},
    {
        **TLS,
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
        "resources": {"limits": {"memory": "4G"}},
        "backup": {"claimName": "no", "every": "*/5 * * * *"},
        "serviceAccount": {"name": "no"},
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
    "backup.every=24h": "set backup.claimName",
    "config.backup-dir=/tmp": "config.backup-dir is set by the chart",
    r"podLabels.app\.kubernetes\.io/component=node": "app.kubernetes.io/component",
}
# `max-memory`, a memory limit that is enough, and one that is too small.
MEMORY_LIMITS = [
    ("1gb", "2048Mi", "2047Mi"),
    ("1.25GiB", "2.5Gi", "2.5G"),
    ("2g", "4e9", "3999999k"),
    ("100M", 200_000_000, 199_999_999),
    (2_000_000_000, "4G", "3999999999000m"),
]


def shell(script, check=True):
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True, "timeout": STEP_SECONDS_MAX}
    result = subprocess.run(["bash", "-eo", "pipefail", "-c", KUBECTL + script], check=False, **options)
    assert (result.returncode == 0) == check, f"exit code {result.returncode}:\n{script}\n{result.stdout}"
    return result.stdout


def values_file(values):
    Path("other.json").write_text(json.dumps(values))
    return "other.json"


def render(values):
    return [
        item for item in yaml.safe_load_all(shell(f"helm template trellis {CHART} -f {values_file(values)}")) if item
    ]


def apply(objects, options="", check=True):
    Path("objects.yaml").write_text(yaml.safe_dump_all(objects))
    return shell(f"kubectl apply -f objects.yaml {options}", check)


def hook_events(item):
    return item["metadata"].get("annotations", {}).get("helm.sh/hook", "")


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


def check_memory_limits():
    for size, enough, too_small in MEMORY_LIMITS:
        for limit in (enough, too_small):
            values = values_file({**TLS, "config": {"max-memory": size}, "resources": {"limits": {"memory": limit}}})
            output = shell(f"helm template trellis {CHART} -f {values}", check=limit == enough)
            same("is too small for config.max-memory" in output, limit == too_small, f"{size} in {limit}")


def check_policy_values():
    objects = render({**TLS, **POLICY_VALUES, "sentinel": {"enabled": True}})
    pods = {
        item["metadata"]["name"]: item["spec"]["template"] for item in objects if "template" in item.get("spec", {})
    }
    same(sorted(pods), ["trellis", "trellis-drain", "trellis-forget"], "pod templates")
    for name, pod in pods.items():
        same(pod["metadata"]["labels"].items() >= POLICY_VALUES["podLabels"].items(), True, f"labels of {name}")
        same(pod["spec"]["affinity"]["nodeAffinity"], POLICY_VALUES["affinity"]["nodeAffinity"], f"affinity of {name}")
        same(sorted(pod["spec"]["securityContext"]), ["fsGroupChangePolicy", "runAsNonRoot", "seccompProfile"], name)
    terms = pods["trellis"]["spec"]["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    same((terms[0], len(terms)), (AWAY_FROM_SHOP, 2), "the user's anti-affinity and the chart's")

    def open_ports(policy):
        objects = render({**TLS, "sentinel": {"enabled": True}, "networkPolicy": {"enabled": True, **policy}})
        (rules,) = (item["spec"]["ingress"] for item in objects if item["kind"] == "NetworkPolicy")
        return [[port["port"] for port in rule["ports"]] for rule in rules[1:]]

    same(open_ports({}), [[5000, 6380, 26379]], "ports for the namespace")
    same(open_ports({"clients": [], "admin": [{"podSelector": {}}]}), [[15000]], "ports without clients")

    # The admission that accepted the valid values does examine all three templates.
    unsafe = render({**TLS, "securityContext": {"allowPrivilegeEscalation": True}})
    warnings = apply(unsafe, "--dry-run=server --warnings-as-errors", check=False)
    same(warnings.count('would violate PodSecurity "restricted'), 3, warnings)


def check_seeds():
    def rendered(mode, replicas):
        objects = {item["kind"]: item for item in render({**TLS, "mode": mode, "replicas": replicas})}
        seeds = tomllib.loads(objects["ConfigMap"]["data"]["trellis.toml"])["seeds"]
        return seeds, objects["StatefulSet"]["spec"]["template"]

    service = "trellis-nodes.default.svc.cluster.local:5000"
    same(rendered("lww", 3)[0], [service], "the seeds in lww mode")
    template = rendered("strong", 3)[1]
    for replicas, named in {1: 1, 2: 2, 5: 5, 200: 64}.items():
        seeds = [f"trellis-{ordinal}.{service}" for ordinal in range(named)]
        same(rendered("strong", replicas), (seeds, template), f"the seeds and the unchanged pods of {replicas} nodes")


def check_notes():
    five, third = "replication-factor to 5", "Add a third voter"
    for values, expected in {
        "mode=strong,replicas=3": [],
        "mode=strong,replicas=5": [five],
        "mode=strong,replicas=6,config.replication-factor=5": [],
        "mode=strong,replicas=5,config.replication-factor=all": [],
        "mode=strong,replicas=2": [third],
        "mode=strong,replicas=3,config.replication-factor=2": [third],
        "replicas=5": [],
        "replicas=2,keyspaces[0].name=q": [],
        "replicas=2,keyspaces[0].name=q,keyspaces[0].mode=strong": [third],
    }.items():
        notes = shell(f"helm install trellis {CHART} --dry-run=client --set '{values}'").split("\nNOTES:")[1]
        same([advice for advice in (five, third) if advice in notes], expected, f"{values}: {notes}")


class Load:
    """Writes to an ordinary and a strong keyspace through the service and through Sentinel, as the user `shop`."""

    def __init__(self):
        # Here a service's name appears with its endpoints, after the delay of the DNS. In Kubernetes it exists at once.
        eventually(lambda: "trellis-sentinel.default.svc" in Path("/etc/hosts").read_text(), "the names resolve", 60)
        eventually(lambda: " trellis.default.svc" in Path("/etc/hosts").read_text(), "the names resolve", 60)
        login = {"username": "shop", "password": Path("shop-password").read_text()}
        tls = {"ssl": True, "ssl_ca_certs": "certs/ca.pem", "ssl_check_hostname": True}
        options = {**login, **tls, "socket_timeout": 10, "socket_connect_timeout": 1, "retry": Retry(NoBackoff(), 0)}
        self.sentinel = Sentinel([("trellis-sentinel.default.svc", 26379)], sentinel_kwargs=options)
        self.clients = {
            "service": redis.Redis("trellis.default.svc", 5000, **options),
            "sentinel": self.sentinel.master_for("mymaster", **options),
        }
        self.replica = self.sentinel.slave_for("mymaster", **options)
        self.acknowledged, self.errors = {name: [] for name in self.clients}, []
        # Held during each write, and to pause the writer.
        self.locks = {name: threading.Lock() for name in self.clients}
        for name in self.clients:
            threading.Thread(target=self.write, args=[name], daemon=True).start()

    def write(self, name):
        for number in itertools.count():
            key = f"{('shop', 'bull')[number % 2]}:{name}:{number}"
            try:
                with self.locks[name]:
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
                self.sections[section.split("\n")[0]] = blocks

    def follow(self, heading):
        self.stops.clear()
        shell("".join(self.sections.pop(heading)))

    def page(self, pod, path):
        tls = (ssl.create_default_context(cafile="certs/ca.pem"), "member.trellis")
        login = {"Authorization": f"Bearer {Path('password').read_text()}"}
        return http_get(pod.address, 15000, path, tls, login)[1]

    def admin(self, pod, path):
        return json.loads(self.page(pod, path))

    def metric(self, name):
        """Returns its value on each of three nodes."""
        pages = (self.page(self.kubelet.pod(f"trellis-{ordinal}"), "/metrics") for ordinal in range(3))
        return [float(re.search(rf"^{name} (.*)", page, re.MULTILINE)[1]) for page in pages]

    def accepts(self, password):
        """Returns whether each of three nodes accepts the password."""
        login = f"--tls-ca /etc/trellis/tls/ca.crt --pass={password}"
        script = f"for n in 0 1 2; do kubectl exec trellis-$n -- trellis-cli {login} ping 2>/dev/null || echo no; done"
        return [line == "PONG" for line in shell(script).split()]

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

    def check_replicas(self):
        ports = [port for _, port in self.load.sentinel.discover_slaves("mymaster")]
        same(ports, [6380, 6380], "the ports of the replicas")
        same(self.load.replica.info("replication")["role"], "slave", "their role")
        reply = shell(f"kubectl exec trellis-0 -- trellis-cli {LOGIN} cluster slots", check=False)
        same("cluster support disabled" in reply, True, reply)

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
        shell(f"helm install small {CHART} --set {values},replicas=1,config.insecure=true --wait")
        shell(f"{cli} mset {' '.join(f'{key} {key}' for key in keys)}")
        # Only the installation needs `config.insecure`.
        for replicas in (2, 1):
            shell(f"helm upgrade small {CHART} --set {values},replicas={replicas} --wait")
        same(shell(f"{cli} mget {' '.join(keys)}").split(), keys, "keys of the small cluster")
        members = json.loads(shell(f"{cli} status --json"))["members"]
        same([member["id"] for member in members if member["state"] != "left"], ["small-0"], "its members")

    def run_hook(self, values, event):
        """Runs the job for a Helm event as Argo CD does, and returns whether it succeeded, and its output."""
        (job,) = (item for item in render(values) if event in hook_events(item))
        name = job["metadata"]["name"]
        apply([job])

        def conditions():
            return {
                item["type"] for item in self.api.get(f"jobs/{name}", "apis/batch/v1")["status"].get("conditions", [])
            }

        eventually(lambda: conditions() & {"Complete", "Failed"}, f"{name} ends", STEP_SECONDS_MAX, 1)
        result = "Complete" in conditions(), self.kubelet.job_log(name)
        shell(f"kubectl delete job {name}")
        return result

    def check_hook(self, values, event, refusal=None):
        succeeded, log = self.run_hook(values, event)
        same((succeeded, refusal is None or refusal in log), (refusal is None, True), f"{event}: {log}")

    def sync(self, values):
        """Argo CD renders without `lookup`, and maps the upgrade hooks to PreSync and PostSync."""
        self.stops.clear()
        self.check_hook(values, "pre-upgrade")
        apply([item for item in render(values) if not hook_events(item)])
        shell("kubectl rollout status statefulset/trellis --timeout 6m")
        self.check_hook(values, "post-upgrade")

    def run_values(self):
        self.follow("Create the secrets")
        for values in VALID_VALUES:
            validate(values_file(values))
        for values, message in INVALID_VALUES.items():
            output = shell(f"helm template trellis {CHART} --set tls.secretName=tls --set '{values}'", check=False)
            same(message in output, True, f"{values}: {output}")
        check_memory_limits()
        check_policy_values()
        check_seeds()
        check_notes()

    def run_sync(self):
        """Strong mode with an assigned user, applied as Argo CD does."""
        five = {**TLS, **POLICY_VALUES, "mode": "strong", "replicas": 5}
        five |= {"auth": {"usersFile": True}, "sentinel": {"enabled": True}}
        three = five | {"replicas": 3}
        # The secrets may be part of the same application, so they do not exist yet either.
        for event in ("pre-upgrade", "post-upgrade"):
            self.check_hook(five, event)
        self.follow("Create the secrets")

        # While no pod can start, only a sync that removes none may proceed.
        apply([item for item in render(five | {"nodeSelector": {"pool": "missing"}}) if not hook_events(item)])
        self.check_hook(five, "pre-upgrade")
        self.check_hook(three, "pre-upgrade", refusal="until a node is ready")
        shell("kubectl delete statefulset trellis --cascade=foreground")

        self.sync(five)
        self.load = Load()
        self.check("first sync", 5)
        pod = self.kubelet.pod("trellis-0")
        same(self.admin(pod, "/v1/status")["mode"], "strong", "the mode")
        same(pod.spec["serviceAccountName"], "trellis", "the service account")
        identity = shell("kubectl exec trellis-0 -- sh -c 'touch /var/lib/scratch/file && id -u'")
        same(int(identity), ASSIGNED_USER["runAsUser"], "the user that writes to the extra volume")

        self.sync(three)
        self.check_stops([3, 4], has_data=False)
        self.check("scale down", 3)

        self.sync(three | {"config": {"max-memory": "900mb"}})
        self.check_stops(range(3), has_data=True)
        self.check("update", 3)

        # A member that stopped with its data is not forgotten.
        shell("kubectl scale statefulset trellis --replicas 2; kubectl wait pod/trellis-2 --for=delete --timeout 2m")
        self.check_hook(five | {"replicas": 2}, "post-upgrade", refusal="trellis-2 was not drained")

    def status(self, name):
        """The status of the pod's node, or nothing while it does not answer."""
        try:
            return self.admin(self.kubelet.pod(name), "/v1/status")
        except (IndexError, OSError):
            return {}

    def check_voters(self, step, count):
        def has_voters():
            status = self.status("trellis-0")
            roles = sorted(member["role"] for member in status["members"] if member["state"] != "left")
            return (roles, status["failures_tolerated"]) == (["leader"] + ["voter"] * (count - 1), (count - 1) // 2)

        self.check(step, count)
        eventually(has_voters, f"{step}: {count} nodes vote", 120, 1)

    def check_new_address(self, step, name, stop):
        old = self.kubelet.pod(name)
        stop(old)
        eventually(lambda: self.kubelet.pod(name).address != old.address, f"{step}: a new address", 120, 0.5)
        shell(f"kubectl wait pod/{name} --for=condition=Ready --timeout=3m")
        self.check_voters(step, 3)

    def check_forms_nothing(self):
        """The first two pods wait for the third, and say so."""
        names = ["trellis-0", "trellis-1"]

        def has_met_the_other(name):
            return "waits for a seed of its own" in (self.status(name).get("not_ready") or "")

        eventually(lambda: all(map(has_met_the_other, names)), "the empty nodes meet", 120, 1)
        time.sleep(FORMING_SECONDS)
        for status in map(self.status, names):
            same((status["mode"], status["leader"], status["groups"]), ("strong", None, []), f"no cluster: {status}")
            reason = status["not_ready"]
            same("trellis-2." in reason and "trellis-cli form" in reason, True, reason)

    def check_empty_volumes(self, helm):
        """Two of three volumes are lost, and the pod with the third starts last."""
        with self.load.locks["service"], self.load.locks["sentinel"]:
            # Each pod serves for another 10 s, in which the third receives the last writes.
            shell("helm uninstall trellis --cascade foreground --wait --timeout 5m")
        shell("kubectl delete pvc data-trellis-0 data-trellis-1")
        self.kubelet.pending.add("trellis-2")
        shell(f"helm install {helm}")
        self.check_forms_nothing()
        self.kubelet.pending.clear()

        def advises_recovery(name):
            return any("keyspace recover" in problem for problem in self.status(name).get("problems", []))

        eventually(lambda: all(advises_recovery(f"trellis-{ordinal}") for ordinal in range(3)), "the advice", 120, 1)
        # A node refuses this while it pauses its clients at startup.
        shell(f"until kubectl exec trellis-2 -- trellis-cli {LOGIN} keyspace recover @default --yes; do sleep 1; done")
        self.check_voters("two empty volumes", 3)

    def check_pod_that_never_starts(self):
        """A new cluster is formed without its third pod, which can then be removed. Two voters remain."""
        helm = f"small {CHART} --set mode=strong,auth.secretName=trellis,config.insecure=true,config.cluster-name=small"
        cli = "kubectl exec small-0 -- trellis-cli --password-file /etc/trellis/auth/password --cluster-name small"
        self.kubelet.pending.add("small-2")
        shell(f"helm install {helm}")
        shell(f"until {cli} status --json >/dev/null; do sleep 1; done")
        shell(f"helm upgrade {helm},replicas=2", check=False)
        log = self.kubelet.job_log("small-drain")
        same("trellis-cli form" in log, True, log)
        shell(f"{cli} form; kubectl wait pod/small-0 pod/small-1 --for=condition=Ready --timeout=3m")
        shell(f"{cli} set key value")
        same("Add a third voter" in shell(f"helm upgrade {helm},replicas=2 --wait"), True, "the notes")

        def status():
            return json.loads(shell(f"{cli} status --json"))

        eventually(lambda: {member["role"] for member in status()["members"]} == {"leader", "voter"}, "voters", 120, 1)
        same(status()["safe_to_stop"], False, "one of two voters is safe to stop")
        shell(f"helm upgrade {helm},replicas=1 --wait")
        same(shell(f"{cli} get key").strip(), "value", "the key on the remaining node")

    def run_strong(self):
        """New addresses, scaling, lost volumes and pending pods in strong mode."""
        values = {**TLS, "mode": "strong", "auth": {"usersFile": True}, "sentinel": {"enabled": True}}
        # When all pods stop, the last ones are not safe to stop.
        values |= {"config": {"replication-factor": 5}, "timeouts": {"safeToStopSeconds": 20}}
        helm = f"trellis {CHART} -f {values_file(values)}"
        self.follow("Create the secrets")
        shell(f"helm install {helm} --wait")
        self.load = Load()
        self.check_voters("install", 3)
        same(self.load.errors, [], "failed writes after the installation")

        self.check_new_address("deleted pod", "trellis-0", lambda pod: shell(f"kubectl delete pod {pod.name}"))
        self.check_new_address("killed leader", self.status("trellis-0")["leader"], Pod.crash)

        self.stops.clear()
        shell(f"helm upgrade {helm} --set replicas=5 --wait")
        self.check_voters("scale up", 5)
        shell(f"helm upgrade {helm} --set replicas=3 --wait")
        self.check_voters("scale down", 3)
        self.check_stops([3, 4], has_data=False)

        shell(f"helm uninstall trellis --cascade foreground --wait --timeout 5m; helm install {helm} --wait")
        self.check_voters("new addresses for all", 3)
        self.check_empty_volumes(helm)
        shell("helm uninstall trellis --cascade foreground --wait --timeout 5m")
        self.check_pod_that_never_starts()

    def run_maintenance(self):
        """Backups, a new password and a new certificate."""
        self.follow("Create the secrets")
        self.follow("Install")
        self.load = Load()
        shell(self.sections["Back up"][0].replace("0 3 * * *", "* * * * *"))
        eventually(lambda: all(self.metric("trellis_backup_last_success_timestamp_seconds")), "a backup", 150, 2)
        path = self.admin(self.kubelet.pod("trellis-0"), "/v1/status")["last_backup"]["path"]
        key = self.load.acknowledged["service"][0]
        same(self.load.clients["service"].delete(key), 1, "a key to restore")
        shell(f"kubectl exec trellis-1 -- trellis-cli {LOGIN} restore {path}")
        self.check("restore", 3)

        self.stops.clear()
        add, remove = self.sections["Change the password"]
        shell(add)
        old, new = Path("previous-password").read_text(), Path("password").read_text()
        eventually(lambda: all(self.accepts(new)), "the new password is accepted", 60, 5)
        same(self.accepts(old), [True] * 3, "the previous password")
        shell(remove)
        eventually(lambda: not any(self.accepts(old)), "the previous password is refused", 60, 5)

        expiry = "trellis_certificate_expiry_timestamp_seconds"
        before = max(self.metric(expiry))
        shell(self.sections["Renew the certificate"][0])
        eventually(lambda: min(self.metric(expiry)) > before, "the new certificate is loaded", 60, 1)
        self.check_stops([], has_data=True)
        self.check("new secrets", 3)
        self.check_replicas()

    def run_guide(self):
        self.follow("Create the secrets")
        self.follow("Install")
        validate("values.yaml")
        self.load = Load()
        self.check("install", 3)
        same(self.load.errors, [], "failed writes after the installation")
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
        same(
            list(self.sections), ["Back up", "Change the password", "Renew the certificate"], "examples of maintenance"
        )
        self.check_small_cluster()


def abort(error):
    """Ends the test at once, also from another thread. The end of PID 1 ends all other processes."""
    traceback.print_exception(error)
    for log in sorted(Path("pods").glob("*/log"), key=lambda log: log.stat().st_mtime)[-8:]:
        print(f"--- {log.parent.name}", *log.read_text().splitlines()[-15:], sep="\n", flush=True)
    os._exit(1)


def run_isolated(binary, folder, part):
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
    getattr(Scenario(api, programs), f"run_{part}")()
    print(f"{part}: {passed()}", flush=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--bin", type=Path, default=os.environ.get("TRELLIS_BIN", ROOT / "target/release/trellis"))
    parser.add_argument("--part", choices=PARTS, help="run only this part")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    if arguments.folder:
        threading.excepthook = lambda hook: abort(hook.exc_value)
        sys.excepthook = lambda _kind, error, _traceback: abort(error)
        run_isolated(arguments.bin, arguments.folder, arguments.part)
        return
    if missing := [str(tool) for tool in [*TOOLS, arguments.bin.resolve()] if not shutil.which(tool)]:
        parser.error(f"not found: {', '.join(missing)}")
    if os.geteuid() != 0:
        parser.error("the namespaces need root")
    namespaces = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
    for part in [arguments.part] if arguments.part else PARTS:
        with tempfile.TemporaryDirectory(prefix="trellis-kubernetes-") as folder:
            command = [sys.executable, __file__, "--bin", arguments.bin.resolve(), "--folder", folder, "--part", part]
            if code := subprocess.run([*namespaces, *command], check=False).returncode:
                sys.exit(code)


if __name__ == "__main__":
    main()
