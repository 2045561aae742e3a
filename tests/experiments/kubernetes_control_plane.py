"""A real Kubernetes control plane on loopback, with machines and volumes that exist only as API objects."""

import json
import os
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request

SERVER = "https://127.0.0.1:6443"
ZONE = "topology.kubernetes.io/zone"
MACHINES = {f"machine-{number}": f"zone-{number % 3}" for number in range(6)}
# No controller watches the machines, which send no heartbeats.
CONTROLLERS = (
    "statefulset,job,endpointslice,disruption,serviceaccount,garbagecollector,persistentvolume-binder,pvc-protection"
)
# Accepts any fields: the Prometheus Operator's schema is not available here.
SERVICE_MONITORS = {
    "metadata": {"name": "servicemonitors.monitoring.coreos.com"},
    "spec": {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [
            {
                "name": "v1",
                "served": True,
                "storage": True,
                "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}},
            }
        ],
    },
}


class ControlPlane:
    """Uses fixed ports, so it needs its own network namespace. Its processes end with the PID namespace."""

    def __init__(self, folder):
        self.folder, self.token, self.tls = folder, secrets.token_hex(16), None
        self.config = folder / "kubeconfig"

    def call(self, method, path, body=None):
        kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(SERVER + path, data, headers, method=method)
        with urllib.request.urlopen(request, context=self.tls, timeout=30) as reply:
            return json.load(reply)

    def get(self, path, group="api/v1"):
        return self.call("GET", f"/{group}/namespaces/default/{path}")

    def spawn(self, *command):
        with open(self.folder / f"{command[0]}.log", "w") as log:
            subprocess.Popen(command, cwd=self.folder, stdout=log, stderr=log)

    def answers(self, path):
        try:
            return bool(self.call("GET", path))
        except (urllib.error.URLError, OSError):
            return False

    def start(self, eventually):
        self.folder.mkdir()
        certificate = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=api -addext subjectAltName=IP:127.0.0.1"
        files = ["-keyout", "key.pem", "-out", "cert.pem"]
        subprocess.run([*certificate.split(), *files], cwd=self.folder, check=True, capture_output=True)
        self.tls = ssl.create_default_context(cafile=self.folder / "cert.pem")
        (self.folder / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": SERVER, "certificate-authority": str(self.folder / "cert.pem")}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        self.config.write_text(json.dumps(config))
        self.config.chmod(0o600)
        os.environ["KUBECONFIG"] = str(self.config)

        self.spawn("etcd", "--data-dir=etcd")
        self.spawn(
            "kube-apiserver",
            "--etcd-servers=http://127.0.0.1:2379",
            "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/24",
            "--tls-cert-file=cert.pem",
            "--tls-private-key-file=key.pem",
            "--token-auth-file=tokens",
            "--service-account-issuer=test",
            "--service-account-key-file=key.pem",
            "--service-account-signing-key-file=key.pem",
            "--disable-admission-plugins=TaintNodesByCondition",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        eventually(lambda: self.answers("/api/v1/namespaces/default"), "the API server starts", 120, 0.5)
        common = (f"--kubeconfig={self.config}", "--leader-elect=false", "--secure-port=0")
        self.spawn("kube-controller-manager", *common, f"--controllers={CONTROLLERS}")
        self.spawn("kube-scheduler", *common)
        self.add_objects()
        account = "/api/v1/namespaces/default/serviceaccounts/default"
        eventually(lambda: self.answers(account), "the controllers start", 120, 0.5)

    def add_objects(self):
        # `enforce` applies to pods, and `warn` also to their templates.
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        restricted = {"metadata": {"labels": labels}}
        self.call("PATCH", "/api/v1/namespaces/default", restricted)
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", SERVICE_MONITORS)
        for name, zone in MACHINES.items():
            metadata = {"name": name, "labels": {"kubernetes.io/hostname": name, ZONE: zone}}
            status = {"capacity": {"cpu": "4", "memory": "8Gi", "pods": "10"}}
            self.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
        for number, access in enumerate(["ReadWriteOnce"] * 10 + ["ReadWriteMany"]):
            spec = {"capacity": {"storage": "20Gi"}, "accessModes": [access], "hostPath": {"path": "/unused"}}
            self.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": f"volume-{number}"}, "spec": spec})
