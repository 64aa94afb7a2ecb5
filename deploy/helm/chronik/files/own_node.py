"""Gives the preStop hook the number of its pod, its node, its neighbours and its log."""

import json
import os
import socket
import subprocess
from contextlib import suppress
from pathlib import Path
from typing import Any

STATEFUL_SET, _, _NUMBER = os.environ["POD_NAME"].rpartition("-")
NUMBER = int(_NUMBER)
WORKER_STRIDE = 65_536
POD_LOG = Path("/proc/1/fd/1")


class NodeError(Exception):
    """The node has refused a command, or does not respond."""


def pod_of(broker: int) -> int:
    return broker % WORKER_STRIDE


def kraft_ctl(*arguments: object) -> Any:
    admin = f"127.0.0.1:{os.environ.get('CHRONIK_ADMIN_PORT', '8080')}"
    command = ["kraft-ctl", *map(str, arguments), "--admin", admin, "--format", "json"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise NodeError(" ".join((done.stderr or done.stdout).split()))
    return json.loads(done.stdout)


def addresses_of(name: str) -> set[str] | None:
    """None if the name server is down, which says nothing about the pods."""
    try:
        return {str(address[0]) for *_, address in socket.getaddrinfo(name, None)}
    except socket.gaierror as error:
        return None if error.errno == socket.EAI_AGAIN else set()


def do_others_stay(service: str) -> bool:
    """`service` resolves to the pods that are ready and not being deleted. Without any other, the whole cluster is stopping."""
    staying = addresses_of(service)
    return staying is None or bool(staying - set(os.environ["POD_IPS"].split(",")))


def report(text: str) -> None:
    """Kubernetes drops the output of a hook, so it goes to the pod's log."""
    with suppress(OSError), POD_LOG.open("a") as log:
        print(text, file=log)
