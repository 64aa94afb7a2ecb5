"""`before_stop.py SERVICE SECONDS`, the preStop hook: waits while the stop of this pod would cost a partition its majority.

Kubernetes' rolling update can stop a pod while another is down or still catching up. The node serves on while the hook waits.
SERVICE resolves to the pods that are ready and not being deleted. Without any other, the whole cluster is stopping, and nothing waits.
"""

import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

POLL_S = 5
FAILURES_MAX = 3
"""A node that fails to respond so often in a row serves no majority either."""
WORKER_STRIDE = 65_536
POD_LOG = Path("/proc/1/fd/1")


def depends_on(node_id: int, partition: Mapping[str, Any]) -> bool:
    """Whether the partition has a majority in sync, but only with this node. One of one or two replicas always has, so it does not count."""
    majority = len(partition["replicas"]) // 2 + 1
    others = [broker for broker in partition["isr"] if broker % WORKER_STRIDE != node_id]
    can_recover = len(partition["isr"]) < len(partition["replicas"])
    return can_recover and len(others) < majority <= len(partition["isr"])


def partitions_at_risk(node_id: int) -> list[str] | None:
    """None if the node does not respond."""
    command = ["kraft-ctl", "partitions", "--problems", "--admin", f"127.0.0.1:{os.environ.get('CHRONIK_ADMIN_PORT', '8080')}", "--format", "json"]
    done = subprocess.run(command, capture_output=True, check=False)
    if done.returncode:
        return None
    return [f"{one['topic']}/{one['partition']}" for one in json.loads(done.stdout) if depends_on(node_id, one)]


def do_others_stay(service: str) -> bool:
    try:
        addresses = {address[0] for *_, address in socket.getaddrinfo(service, None)}
    except socket.gaierror as error:
        return error.errno == socket.EAI_AGAIN  # the name server is down, which says nothing about the pods
    return bool(addresses - set(os.environ["POD_IPS"].split(",")))


def report(text: str) -> None:
    """Kubernetes drops the output of a hook, so it also goes to the pod's log."""
    print(text, flush=True)
    if os.getppid() == 0:  # started into a container, whose first process is the node
        with suppress(OSError), POD_LOG.open("a") as log:
            print(text, file=log)


def wait(service: str, seconds: float) -> None:
    node_id = int(os.environ["POD_NAME"].rpartition("-")[2])
    end = time.monotonic() + seconds
    failures = 0
    has_reported = False
    while failures < FAILURES_MAX and do_others_stay(service):
        at_risk = partitions_at_risk(node_id)
        if at_risk == []:
            return
        failures = failures + 1 if at_risk is None else 0
        if at_risk and not has_reported:
            report(f"This pod stops when the other replicas are in sync, or in {seconds:.0f} s: {at_risk[0]} would lose its majority")
            has_reported = True
        if time.monotonic() >= end:
            report("stopWaitSeconds has passed, so this pod stops")
            return
        time.sleep(POLL_S if at_risk else 1)


if __name__ == "__main__":
    wait(sys.argv[1], float(sys.argv[2]))
