"""Stands in for the kubelet and cluster DNS: runs each scheduled pod's command, probes and hook as local processes.

A pod has its own network, mount and PID namespaces, a new address, a read-only root and its specified user. Names are
served through /etc/hosts, and a service's name resolves to its endpoints instead of a virtual address.
"""

import base64
import collections
import contextlib
import http.client
import itertools
import os
import re
import shlex
import signal
import ssl
import subprocess
import tempfile
import threading
import time
import urllib.error
from pathlib import Path

PODS = "/api/v1/namespaces/default/pods"
DOMAIN = "default.svc.cluster.local"
TICK_SECONDS = 1
DNS_LAG_SECONDS = 4
HOSTS_BYTES = 4096
# OpenShift gives IDs like these to a pod that names none.
ASSIGNED_USER = {"runAsUser": 1000680000, "runAsGroup": 0, "fsGroup": 1000680000}
# The environment of deploy/Dockerfile.
DOCKERFILE = (Path(__file__).resolve().parents[2] / "deploy" / "Dockerfile").read_text()
IMAGE_ENV = dict(pair.split("=") for pair in re.search(r"^ENV (.*)", DOCKERFILE, re.MULTILINE)[1].split())
# All pods and the control plane share one machine, which delays the nodes' replies.
TEST_ENV = {"PATH": "/usr/local/bin:/usr/bin:/bin", "TRELLIS_MAX_ROUND_TRIP": "500ms"}


def run(script):
    subprocess.run(["sh", "-ec", script], check=True, timeout=60)


def write_hosts(path, lines):
    """Overwrites the file with one write of a fixed size, so that readers never find it empty."""
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o644), "w") as file:
        file.write("\n".join(["127.0.0.1 localhost", *lines, ""]).ljust(HOSTS_BYTES))


def replace_files(folder, files, mode):
    """Switches all files at once through the link `..data`, as the kubelet does."""
    version = Path(tempfile.mkdtemp(prefix="..", dir=folder))
    for name, content in files.items():
        (version / name).write_bytes(content)
        (version / name).chmod(mode)
    version.chmod(0o755)
    (folder / "..new").symlink_to(version.name)
    (folder / "..new").replace(folder / "..data")
    linked = {path.name for path in folder.iterdir() if not path.name.startswith("..")}
    for name in files.keys() - linked:
        (folder / name).symlink_to(f"..data/{name}")
    for name in linked - files.keys():
        (folder / name).unlink()


def expand(text, env):
    """Replaces `$(NAME)` and `$$`, as Kubernetes does in commands and variables."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda found: env.get(found[1], found[0]) if found[1] else "$", text)


def http_get(address, port, path, tls=None, headers=None, timeout=10):
    """Returns the status and the body. `tls` is a context and the name to verify."""
    with contextlib.closing(http.client.HTTPConnection(address, port, timeout=timeout)) as connection:
        connection.connect()
        if tls:
            connection.sock = tls[0].wrap_socket(connection.sock, server_hostname=tls[1])
        connection.request("GET", path, headers=headers or {})
        reply = connection.getresponse()
        return reply.status, reply.read().decode()


class Pod:
    def __init__(self, kubelet, manifest, number):
        self.kubelet, self.api, self.manifest, self.number = kubelet, kubelet.api, manifest, number
        self.name, self.spec = manifest["metadata"]["name"], manifest["spec"]
        (self.container,) = self.spec["containers"]
        self.user, self.secrets = ASSIGNED_USER | self.spec["securityContext"], kubelet.secrets
        self.address, self.folder = f"10.88.0.{number}", kubelet.folder / f"{number}-{self.name}"
        self.deleted, self.process, self.pid = threading.Event(), None, None
        self.has_crashed = False
        self.folder.mkdir()
        self.update_hosts([])

    def update_hosts(self, lines):
        own = [f"{self.address} {self.name}.{self.spec['subdomain']}.{DOMAIN}"] if "subdomain" in self.spec else []
        write_hosts(
            self.folder / "hosts", [*own, *(line for line in lines if not own or own[0].split()[1] not in line)]
        )

    def environment(self):
        metadata, env = self.manifest["metadata"], IMAGE_ENV | TEST_ENV
        for variable in self.container["env"]:
            if "value" in variable:
                value = expand(variable["value"], env)
            elif (field := variable["valueFrom"]["fieldRef"]["fieldPath"]) == "metadata.name":
                value = self.name
            else:
                value = metadata["labels"].get(re.fullmatch(r"metadata\.labels\['(.*)'\]", field)[1], "")
            env[variable["name"]] = value
        return env

    def read_source(self, path, source):
        """Returns the data of a secret or config map, which is empty if an optional one does not exist."""
        try:
            return self.api.get(path)["data"]
        except urllib.error.HTTPError as error:
            if error.code == 404 and source.get("optional"):
                return {}
            raise AssertionError(f"{self.name} cannot start without {path}") from error

    def volume(self, name):
        """Creates or updates the directory that holds the volume, and returns it."""
        volume = next(volume for volume in self.spec["volumes"] if volume["name"] == name)
        folder = self.folder / name
        if source := volume.get("persistentVolumeClaim"):
            claim = self.api.get(f"persistentvolumeclaims/{source['claimName']}")
            folder = self.kubelet.folder / claim["spec"]["volumeName"]
        folder.mkdir(exist_ok=True)
        folder.chmod(0o2775)
        os.chown(folder, 0, self.user["fsGroup"])
        if source := volume.get("secret"):
            data = self.read_source(f"secrets/{source['secretName']}", source)
            replace_files(folder, {key: base64.b64decode(value) for key, value in data.items()}, source["defaultMode"])
        elif source := volume.get("configMap"):
            data = self.read_source(f"configmaps/{source['name']}", source)
            replace_files(folder, {key: value.encode() for key, value in data.items()}, source["defaultMode"])
        return folder

    def as_user(self):
        user, env = self.user, self.environment()
        ids = [f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}", f"--groups={user['fsGroup']}"]
        return ["setpriv", *ids, "env", "-i", *(f"{name}={value}" for name, value in env.items())]

    def inside(self):
        """The prefix that runs a command in the container."""
        return ["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", *self.as_user()]

    def start(self):
        link, hosts = f"pod{self.number}", shlex.quote(str(self.folder / "hosts"))
        setup = [
            "read -r _",
            f"ip link set lo up; ip address add {self.address}/24 dev eth0; ip link set eth0 up",
            "mount -t tmpfs -o mode=755 none /etc; mount -t tmpfs -o mode=755 none /var/lib",
            "echo 'hosts: files' > /etc/nsswitch.conf; echo 'multi on' > /etc/host.conf",
            f"touch /etc/hosts; mount --bind {hosts} /etc/hosts",
            f"mount --bind {shlex.quote(str(self.kubelet.programs))} /usr/local/bin",
        ]
        for mount in self.container["volumeMounts"]:
            source = shlex.quote(str(self.volume(mount["name"])))
            setup.append(f"mkdir -p {mount['mountPath']}; mount --bind {source} {mount['mountPath']}")
        script = "\n".join(["echo", *setup, "mount -o remount,bind,ro /", 'exec "$@" >&2'])
        command = [expand(word, self.environment()) for word in self.container["command"]]
        namespaces = ["unshare", "--net", "--mount", "--pid", "--fork", "--mount-proc"]
        with open(self.folder / "log", "a") as log:
            self.process = subprocess.Popen(
                [*namespaces, "sh", "-ec", script, "pod", *self.as_user(), *command],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                cwd="/",
                umask=0o022,
            )
        self.process.stdout.readline()
        self.pid = int(Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text())
        run(f"ip link add name {link} type veth peer name eth0 netns {self.pid}; ip link set {link} master pods up")
        self.process.stdin.write(b"\n")
        self.process.stdin.close()
        (self.kubelet.folder / f"exec-{self.name}").write_text(f'exec {shlex.join(self.inside())} "$@"\n')

    def probe(self, kind):
        probe = self.container[kind]
        request = probe["httpGet"]
        port = next(port["containerPort"] for port in self.container["ports"] if port["name"] == request["port"])
        # Like the kubelet, probes do not verify the certificate.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        tls = (context, None) if request["scheme"] == "HTTPS" else None
        try:
            status, body = http_get(self.address, port, request["path"], tls, timeout=probe["timeoutSeconds"])
        except OSError as error:
            status, body = None, error
        if status != 200:
            with open(self.folder / "log", "a") as log:
                print(f"{kind} failed: {body}", file=log)
        return status == 200

    def report(self, phase, is_ready=False):
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.address, "podIPs": [{"ip": self.address}], "conditions": [ready]}
        self.api.call("PATCH", f"{PODS}/{self.name}/status", {"status": status})

    def crash(self):
        """Kills the node and removes the pod, as after the loss of its machine."""
        self.has_crashed = True
        os.kill(self.pid, signal.SIGKILL)
        self.deleted.set()

    def serve(self):
        """Probes the node until the pod is deleted, and then stops it. A restart would be a failure of the test."""
        has_started, was_ready, failures = False, False, collections.Counter()
        period = self.container["readinessProbe"]["periodSeconds"]
        for elapsed in itertools.count(0, period):
            if self.deleted.wait(period):
                break
            assert self.process.poll() is None or self.has_crashed, f"{self.name} exited with {self.process.returncode}"
            if self.secrets != self.kubelet.secrets:
                self.secrets = self.kubelet.secrets
                for volume in self.spec["volumes"]:
                    self.volume(volume["name"])
            for kind in ("livenessProbe", "readinessProbe") if has_started else ("startupProbe",):
                if elapsed % self.container[kind]["periodSeconds"] == 0:
                    failures[kind] = 0 if self.probe(kind) else failures[kind] + 1
            has_started = failures["startupProbe"] == 0
            assert failures["livenessProbe"] < self.container["livenessProbe"]["failureThreshold"], self.name
            tolerated = self.container["readinessProbe"]["failureThreshold"] if was_ready else 1
            is_ready = "readinessProbe" in failures and failures["readinessProbe"] < tolerated
            if is_ready != was_ready:
                self.report("Running", was_ready := is_ready)
        if self.has_crashed:
            return
        deadline = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        hook = subprocess.run([*self.inside(), *self.container["lifecycle"]["preStop"]["exec"]["command"]], check=False)
        self.kubelet.before_stop(self, hook.returncode)
        os.kill(self.pid, signal.SIGTERM)
        assert self.process.wait(deadline - time.monotonic()) == 0, f"{self.name} did not stop cleanly"

    def live(self):
        while self.name in self.kubelet.pending and not self.deleted.wait(TICK_SECONDS):
            pass
        if not self.deleted.is_set():
            self.start()
            self.report("Running")
            if self.spec["restartPolicy"] == "Never":
                self.report("Succeeded" if self.process.wait() == 0 else "Failed")
                self.deleted.wait()
            else:
                self.serve()
        # The API server deletes a finished pod by itself.
        with contextlib.suppress(urllib.error.HTTPError):
            options = {"gracePeriodSeconds": 0, "preconditions": {"uid": self.manifest["metadata"]["uid"]}}
            self.api.call("DELETE", f"{PODS}/{self.name}", options)


class Kubelet:
    """Needs its own network and mount namespaces. `before_stop(pod, code)` is called between preStop and SIGTERM."""

    def __init__(self, api, folder, programs, before_stop):
        self.api, self.folder, self.programs, self.before_stop = api, folder, programs, before_stop
        self.pods, self.secrets = {}, []
        # The names of pods that stay pending, as if their volumes could not be attached.
        self.pending = set()
        folder.mkdir()
        write_hosts(folder / "hosts", [])
        run("ip link add name pods address 02:00:00:00:00:01 type bridge")
        run("ip address add 10.88.0.1/24 dev pods; ip link set pods up")
        run(f"mount --bind {shlex.quote(str(folder / 'hosts'))} /etc/hosts")
        threading.Thread(target=self.watch, daemon=True).start()

    def pod(self, name):
        """The latest pod of that name."""
        return [pod for pod in list(self.pods.values()) if pod.name == name][-1]

    def job_log(self, job):
        """The output of the job's latest pod."""
        pod = [pod for pod in list(self.pods.values()) if pod.name.startswith(job)][-1]
        return (pod.folder / "log").read_text()

    def names(self):
        for endpoints in self.api.get("endpointslices", "apis/discovery.k8s.io/v1")["items"]:
            service = f"{endpoints['metadata']['labels']['kubernetes.io/service-name']}.default.svc"
            for endpoint in endpoints["endpoints"] or []:
                if endpoint["conditions"]["ready"]:
                    yield f"{endpoint['addresses'][0]} {service}"
                    yield f"{endpoint['addresses'][0]} {service}.cluster.local"
                    if "hostname" in endpoint:
                        yield f"{endpoint['addresses'][0]} {endpoint['hostname']}.{service}.cluster.local"

    def watch(self):
        numbers, answers = itertools.count(2), collections.deque(maxlen=DNS_LAG_SECONDS // TICK_SECONDS + 1)
        while True:
            self.secrets = self.api.get("secrets?fieldSelector=type=Opaque")["items"]
            for manifest in self.api.get("pods")["items"]:
                uid = manifest["metadata"]["uid"]
                if "nodeName" in manifest["spec"] and uid not in self.pods:
                    self.pods[uid] = Pod(self, manifest, next(numbers))
                    threading.Thread(target=self.pods[uid].live, daemon=True).start()
                if "deletionTimestamp" in manifest["metadata"] and uid in self.pods:
                    self.pods[uid].deleted.set()
            answers.append(list(self.names()))
            write_hosts(self.folder / "hosts", answers[0])
            for pod in self.pods.values():
                pod.update_hosts(answers[0])
            time.sleep(TICK_SECONDS)
