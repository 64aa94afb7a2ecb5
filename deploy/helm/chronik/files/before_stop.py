"""`before_stop.py SERVICE SECONDS`, the preStop hook: the node serves on while the stop of its pod would cost a partition its majority.

Kubernetes can stop a pod while another is down, catching up, or stopping too. SERVICE resolves to the pods that are ready and not being deleted.
"""

import sys
import time
from collections.abc import Collection, Mapping
from typing import Any

from leaving import leave
from own_node import NUMBER, NodeError, addresses_of, do_others_stay, kraft_ctl, pod_of, report

POLL_S = 5
FAILURES_MAX = 3
"""A node that fails to respond so often in a row serves no majority either."""
ENDPOINTS_S = 2
"""Until SERVICE lacks the pods that were deleted together with this one."""
NOTICE_S = 15
"""Until a pod whose hook has ended is gone, and the leaders have noticed that."""


def depends_on_this_pod(partition: Mapping[str, Any], stopping: Collection[int]) -> bool:
    """Whether the partition has a majority in sync, but not without this pod and those `stopping`. With one or two replicas, no waiting helps."""
    majority = len(partition["replicas"]) // 2 + 1
    others = [broker for broker in partition["replicas"] if pod_of(broker) != NUMBER]
    staying = [broker for broker in others if broker in partition["isr"] and pod_of(broker) not in stopping]
    has_replica = len(others) < len(partition["replicas"])
    return has_replica and len(staying) < majority <= min(len(others), len(partition["isr"]))


def stopping_pods(service: str) -> set[int]:
    ready = addresses_of(service)
    if ready is None:
        return set()
    hosts = {pod_of(node["node_id"]): node["addr"].rpartition(":")[0] for node in kraft_ctl("nodes")}
    return {pod for pod, host in hosts.items() if ready.isdisjoint(addresses_of(host) or ())}


def partitions_at_risk(service: str, has_just_begun: bool) -> list[str]:
    """Of pods that stop together, the highest goes first. At the beginning it counts the lower ones too, whose hooks may have ended already."""
    stopping = {pod for pod in stopping_pods(service) if pod > NUMBER or has_just_begun}
    return [f"{one['topic']}/{one['partition']}" for one in kraft_ctl("partitions") if depends_on_this_pod(one, stopping)]


def wait(service: str, seconds: float) -> bool:
    """Returns whether this pod had to wait."""
    began = time.monotonic()
    failures = 0
    has_reported = False
    time.sleep(ENDPOINTS_S)
    while failures < FAILURES_MAX and do_others_stay(service):
        try:
            at_risk = partitions_at_risk(service, time.monotonic() < began + NOTICE_S)
        except NodeError:
            failures += 1
            continue
        if not at_risk:
            break
        failures = 0
        if not has_reported:
            report(f"This pod stops when the other replicas are in sync, or in {seconds:.0f} s: {at_risk[0]} would lose its majority")
            has_reported = True
        if time.monotonic() >= began + seconds:
            report("stopWaitSeconds has passed, so this pod stops")
            break
        time.sleep(POLL_S)
    return has_reported


if __name__ == "__main__":
    service, seconds = sys.argv[1], float(sys.argv[2])
    if not leave(service) and seconds and wait(service, seconds):
        leave(service)  # `replicas` may have been lowered meanwhile
