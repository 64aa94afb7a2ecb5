"""Prints the zone of the machine that runs this pod, or an empty line if it has none."""

import os

from kube_api import ask

try:
    machine = ask(f"/api/v1/nodes/{os.environ['MACHINE_NAME']}")
except OSError as error:
    raise SystemExit(f"the zone of this machine cannot be read: {error}; let the pod reach Kubernetes' API, or change rack.from") from None
print(machine["metadata"].get("labels", {}).get("topology.kubernetes.io/zone", ""))
