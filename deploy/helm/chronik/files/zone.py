"""Prints the zone of the machine that runs this pod, or an empty line if it has none."""

import json
import os
import ssl
from http.client import HTTPSConnection
from pathlib import Path

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


def zone(machine: str) -> str:
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on; the authorities of older clusters fail it
    api = HTTPSConnection(os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"]), timeout=30, context=context)
    api.request("GET", f"/api/v1/nodes/{machine}", headers={"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"})
    response = api.getresponse()
    if response.status != 200:
        raise OSError(f"the API answers {response.status} {response.reason}")
    return str(json.load(response)["metadata"].get("labels", {}).get("topology.kubernetes.io/zone", ""))


try:
    print(zone(os.environ["MACHINE_NAME"]))
except OSError as error:
    raise SystemExit(f"the zone of this machine cannot be read: {error}; let the pod reach Kubernetes' API, or change rack.from") from None
