"""The Helm release `chronik` in a namespace of its own, driven with the commands of the manual."""

import json
import time
from pathlib import Path

from tests.containers import kubernetes
from tests.containers.images import ROOT
from tests.containers.machine import state
from tests.containers.programs import run

CHART = ROOT / "deploy/helm/chronik"
TRIAL = ("-f", ROOT / "deploy/helm/trial.yaml", "--set", "image.repository=chronik,minReadySeconds=0")
WAIT_S = 420


def wait_for(what, condition, seconds=WAIT_S):
    """Like `wait_until`, for conditions that start programs: they must leave the cores to the pods."""
    end = time.monotonic() + seconds
    last = ""
    while time.monotonic() < end:
        try:
            if condition():
                return
        except (AssertionError, LookupError, OSError) as error:
            last = repr(error)
        time.sleep(2)
    raise AssertionError(f"timeout after {seconds} s: waiting for {what}; {last}")


def is_serving(pod):
    is_ready = any(one["type"] == "Ready" and one["status"] == "True" for one in pod["status"].get("conditions", ()))
    return is_ready and "deletionTimestamp" not in pod["metadata"]


class Release:
    """Its namespace enforces the "restricted" standard for pods."""

    def __init__(self, namespace):
        self.namespace = namespace
        self.service = f"chronik.{namespace}.svc.cluster.local"
        self.domain = f"chronik-nodes.{namespace}.svc.cluster.local"
        self.bootstrap = f"{self.service}:9092"
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        kubernetes.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace, "labels": labels}})
        kubernetes.add_volumes(6)

    def kubectl(self, *arguments, **options):
        return run(["kubectl", "-n", self.namespace, *arguments], seconds=WAIT_S, **options)

    def helm(self, *arguments, **options):
        return run(["helm", "-n", self.namespace, *arguments], seconds=WAIT_S, **options)

    def install(self, *flags, chart=CHART, values=None):
        self.helm("install", "chronik", chart, *TRIAL, "-f", "-", *flags, "--wait", text=json.dumps(values or {}))

    def upgrade(self, settings, *flags, code=0):
        return self.helm("upgrade", "chronik", CHART, "--reset-then-reuse-values", "--set", settings, *flags, code=code)

    def execute(self, *command, pod=0, **options):
        return self.kubectl("exec", "-i", f"chronik-{pod}", "--", *command, **options)

    def ctl(self, *arguments, **options):
        return self.execute("kraft-ctl", *arguments, **options)

    def ask(self, *arguments, **options):
        return json.loads(self.ctl(*arguments, "--format", "json", **options))

    def get(self, *what):
        return json.loads(self.kubectl("get", *what, "-o", "json"))

    def pods(self):
        """Those of the nodes, by number."""
        found = self.get("pods", "-l", "app.kubernetes.io/name=chronik")["items"]
        return {int(pod["metadata"]["name"].rpartition("-")[2]): pod for pod in found}

    def serving(self):
        return {number for number, pod in self.pods().items() if is_serving(pod)}

    def uids(self):
        return {number: pod["metadata"]["uid"] for number, pod in self.pods().items()}

    def images(self):
        return {pod["spec"]["containers"][0]["image"] for pod in self.pods().values()}

    def log(self, pod):
        return self.kubectl("logs", f"chronik-{pod}")

    def volume(self, pod):
        claim = self.get("pvc", f"data-chronik-{pod}")
        return Path(self.get("pv", claim["spec"]["volumeName"])["spec"]["local"]["path"])

    def kill(self, pod):
        container = self.pods()[pod]["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        run([*kubernetes.CTR, "tasks", "kill", "--signal", "SIGKILL", container])

    def replace(self, *pods):
        """Delete these pods, and wait for their successors. `kubectl delete` can wait forever if a successor takes the name at once."""
        before = self.uids()
        self.kubectl("delete", "pod", *(f"chronik-{pod}" for pod in pods), "--wait=false")

        def are_new():
            now = self.uids()
            return all(now[pod] != before[pod] for pod in pods)

        wait_for(f"the new pods {pods}", are_new)

    def settle(self, count):
        """Wait until exactly these pods run with the newest template, are the cluster's nodes, and are healthy."""
        numbers = set(range(count))

        def is_rolled_out():
            stateful_set = self.get("statefulset", "chronik")
            status, pods = stateful_set["status"], self.pods()
            revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in pods.values()}
            is_current = status["observedGeneration"] == stateful_set["metadata"]["generation"] and revisions == {status["updateRevision"]}
            return is_current and pods.keys() == numbers and all(map(is_serving, pods.values()))

        wait_for(f"{count} ready pods", is_rolled_out)
        assert {node["node_id"] for node in self.ask("nodes")} == numbers
        self.ctl("health", "--wait", "healthy", "--timeout", 240)

    def save_logs(self):
        for number in self.pods():
            log = run(["sh", "-c", f"kubectl -n {self.namespace} logs chronik-{number} 2>&1; true"])
            (state() / "logs" / f"{self.namespace}-chronik-{number}").write_text(log)
        (state() / "logs" / f"{self.namespace}-events").write_text(self.kubectl("get", "events,pods"))

    def uninstall(self):
        """No hook may hold a pod back."""
        self.helm("uninstall", "chronik", "--ignore-not-found")
        wait_for("the end of the pods", lambda: not self.pods())
        self.kubectl("delete", "pvc", "--all")
