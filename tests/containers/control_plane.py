"""A real control plane of Kubernetes on loopback, and a stand-in for its kubelets: pods become ready, but run no node."""

import base64
import json
import os
import secrets
import ssl
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from threading import Event, Thread

import httpx

from benchmarks.ports import free_ports
from tests.certificates import make_authority, make_certificate
from tests.processes import wait_until

TOOLS = ("etcd", "kube-apiserver", "kube-controller-manager", "helm")
MERGE = {"Content-Type": "application/merge-patch+json"}
RUN_WITH_ACCOUNT = """
import pathlib, runpy, sys
folder = pathlib.Path(sys.argv.pop(1))
sys.path.insert(0, str(folder))
import kube_api
kube_api.ACCOUNT = folder
sys.argv.pop(0)
runpy.run_path(sys.argv[0], run_name="__main__")
"""


class ControlPlane:
    def __init__(self, folder, stack):
        self.folder = folder
        self.authority = make_authority(folder)
        certificate, key = make_certificate(self.authority, "api")
        signer = folder / "accounts.key"
        subprocess.run(["openssl", "genrsa", "-out", signer, "2048"], check=True, capture_output=True)
        self.port, etcd, peers = free_ports(3)
        url = f"https://127.0.0.1:{self.port}"
        token = secrets.token_hex(16)
        (folder / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        self._write_config(url, token)
        context = ssl.create_default_context(cafile=self.authority)
        self.http = stack.enter_context(httpx.Client(base_url=url, verify=context, trust_env=False, timeout=60))
        self.http.headers["Authorization"] = f"Bearer {token}"

        store = f"http://127.0.0.1:{etcd}"
        flags = {"data-dir": folder / "etcd", "listen-client-urls": store, "advertise-client-urls": store, "unsafe-no-fsync": "true"}
        self._start(stack, "etcd", flags | {"listen-peer-urls": f"http://127.0.0.1:{peers}"})
        flags = {"etcd-servers": store, "bind-address": "127.0.0.1", "advertise-address": "127.0.0.1", "secure-port": self.port}
        flags |= {"endpoint-reconciler-type": "none", "service-cluster-ip-range": "10.96.0.0/16"}
        flags |= {"tls-cert-file": certificate, "tls-private-key-file": key, "token-auth-file": folder / "tokens.csv", "authorization-mode": "RBAC"}
        flags |= {"service-account-issuer": url, "service-account-key-file": signer, "service-account-signing-key-file": signer}
        server = self._start(stack, "kube-apiserver", flags)
        wait_until("the API server", lambda: server.poll() is not None or self.http.get("/readyz").is_success, 180)
        assert server.poll() is None, (folder / "kube-apiserver.log").read_text()[-2000:]
        flags = {"kubeconfig": folder / "kubeconfig", "controllers": "statefulset,job", "leader-elect": "false", "secure-port": 0}
        self._start(stack, "kube-controller-manager", flags)

    def _write_config(self, url, token):
        cluster = {"server": url, "certificate-authority-data": base64.b64encode(self.authority.read_bytes()).decode()}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
        (self.folder / "kubeconfig").touch(0o600)
        (self.folder / "kubeconfig").write_text(json.dumps(config))

    def _start(self, stack, program, flags):
        with (self.folder / f"{program}.log").open("w") as log:
            process = subprocess.Popen([program, *(f"--{name}={value}" for name, value in flags.items())], stdout=log, stderr=log)
        stack.callback(process.wait)
        stack.callback(process.kill)
        return process

    def get(self, path):
        return self.http.get(path).raise_for_status().json()

    def create(self, path, name, metadata=(), **fields):
        return self.http.post(path, json={"metadata": {"name": name, **dict(metadata)}, **fields}).raise_for_status().json()

    def patch(self, path, patch):
        """The object may have gone meanwhile."""
        response = self.http.patch(path, content=json.dumps(patch), headers=MERGE)
        assert response.status_code in (200, 404, 409), response.text


class Namespace:
    """One with the "restricted" standard. `started`: the nodes' pods in the order of their creation. `down`: those that are not ready.

    `ready_at_start`: how many other pods were ready when each was created.
    """

    def __init__(self, plane, name):
        self.plane = plane
        self.name = name
        self.path = f"/api/v1/namespaces/{name}"
        self.started = []
        self.ready_at_start = []
        self.down = set()
        self.job_output = ""
        self._seen = set()
        plane.create("/api/v1/namespaces", name, {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}})

    def helm(self, *arguments):
        home = str(self.plane.folder)
        command = ["helm", *map(str, arguments), "--namespace", self.name, "--kubeconfig", f"{home}/kubeconfig"]
        done = subprocess.run(command, env={"PATH": os.environ["PATH"], "HOME": home}, capture_output=True, text=True, timeout=240, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def pods(self):
        return {pod["metadata"]["name"]: pod for pod in self.plane.get(f"{self.path}/pods")["items"]}

    def ready(self):
        return {name for name, pod in self.pods().items() if _is_ready(pod)}

    def claims(self):
        claims = self.plane.get(f"{self.path}/persistentvolumeclaims")["items"]
        return [claim["spec"]["resources"]["requests"]["storage"] for claim in claims]

    def stateful_set(self):
        return self.plane.get(f"/apis/apps/v1/namespaces/{self.name}/statefulsets/chronik")

    def wait_for_rollout(self):
        def is_done():
            found = self.stateful_set()
            status = found["status"]
            counts = {status.get("updatedReplicas"), status.get("readyReplicas"), found["spec"]["replicas"]}
            return status.get("observedGeneration") == found["metadata"]["generation"] and len(counts) == 1

        wait_until("the rollout", is_done, 120)

    def take_down(self, name):
        self.down.add(name)
        wait_until(f"{name} to be down", lambda: name not in self.ready())

    def act_as_kubelets(self):
        for claim in self.plane.get(f"{self.path}/persistentvolumeclaims")["items"]:
            if claim["status"]["phase"] != "Bound":
                self.plane.patch(f"{self.path}/persistentvolumeclaims/{claim['metadata']['name']}/status", {"status": {"phase": "Bound"}})
        pods = self.pods()
        for name, pod in pods.items():
            is_new = pod["metadata"]["uid"] not in self._seen
            self._seen.add(pod["metadata"]["uid"])
            if pod["spec"]["restartPolicy"] == "Never":
                if is_new:
                    Thread(target=self._run_job, args=(pod,), daemon=True).start()
            elif is_new:
                self.started.append(name)
                self.ready_at_start.append(sum(map(_is_ready, pods.values())))
            elif _is_ready(pod) == (name in self.down):
                ready = {"type": "Ready", "status": str(name not in self.down), "lastTransitionTime": pod["metadata"]["creationTimestamp"]}
                self._set_status(pod, {"phase": "Running", "conditions": [ready]})

    def _set_status(self, pod, status):
        self.plane.patch(f"{self.path}/pods/{pod['metadata']['name']}/status", {"metadata": {"uid": pod["metadata"]["uid"]}, "status": status})

    def _run_job(self, pod):
        """With the files of its ConfigMap, and only the rights of its service account."""
        folder = self.plane.folder / pod["metadata"]["uid"]
        folder.mkdir()
        account = f"{self.path}/serviceaccounts/{pod['spec']['serviceAccountName']}"
        files = self.plane.get(f"{self.path}/configmaps/chronik")["data"]
        files["token"] = self.plane.http.post(f"{account}/token", json={"spec": {}}).json()["status"]["token"]
        files["ca.crt"] = self.plane.authority.read_text()
        for name, text in files.items():
            (folder / name).write_text(text)
        _, script, *arguments = pod["spec"]["containers"][0]["command"]
        command = [sys.executable, "-c", RUN_WITH_ACCOUNT, folder, script.replace("/etc/chronik", str(folder)), *arguments]
        variables = {"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": str(self.plane.port)}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, timeout=120, check=False)
        self.job_output = done.stdout + done.stderr
        self._set_status(pod, {"phase": "Failed" if done.returncode else "Succeeded"})


def _is_ready(pod):
    return any(one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", ()))


@contextmanager
def control_plane(folder):
    with ExitStack() as stack:
        yield ControlPlane(folder, stack)


@contextmanager
def namespace(plane, name):
    made = Namespace(plane, name)
    ended = Event()

    def run():
        while not ended.wait(0.3):
            made.act_as_kubelets()

    kubelets = Thread(target=run)
    kubelets.start()
    try:
        yield made
    finally:
        ended.set()
        kubelets.join()
