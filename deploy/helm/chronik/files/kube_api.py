"""Requests to Kubernetes' API, with the rights of the pod's service account."""

import json
import os
import ssl
from http.client import HTTPSConnection
from pathlib import Path
from typing import Any

ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")


class ApiError(OSError):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(f"the API answers {status}: {text}")
        self.status = status


def ask(path: str, patch: object = None) -> Any:
    """GET the object at `path`, or merge `patch` into it. Raises OSError."""
    context = ssl.create_default_context(cafile=ACCOUNT / "ca.crt")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the default from Python 3.13 on; the authorities of older clusters fail it
    api = HTTPSConnection(os.environ["KUBERNETES_SERVICE_HOST"], int(os.environ["KUBERNETES_SERVICE_PORT"]), timeout=30, context=context)
    headers = {"Authorization": f"Bearer {(ACCOUNT / 'token').read_text()}"}
    if patch is None:
        api.request("GET", path, headers=headers)
    else:
        api.request("PATCH", path, json.dumps(patch), headers | {"Content-Type": "application/merge-patch+json"})
    response = api.getresponse()
    body = response.read().decode(errors="replace")
    if response.status != 200:
        is_json = response.headers.get_content_type() == "application/json"
        raise ApiError(response.status, json.loads(body).get("message", body) if is_json else response.reason)
    return json.loads(body)
