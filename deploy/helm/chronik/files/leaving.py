"""The way out of a pod whose number is no longer wanted: its node is decommissioned, and serves until all its data has moved."""

import os
import time
from collections.abc import Container
from contextlib import suppress
from pathlib import Path

from kube_api import ACCOUNT, ask
from own_node import NUMBER, STATEFUL_SET, NodeError, do_others_stay, kraft_ctl, pod_of, report

POLL_S = 5
TRIES = 3
HAS_BEGUN = Path("/var/lib/chronik/leaving")
"""Tells the next pod on this volume that a removal may still run."""


def wanted_pods() -> int | None:
    """The StatefulSet's `replicas`. None if it or its namespace is deleted, or cannot be read."""
    if not (ACCOUNT / "token").exists():
        return None
    namespace = f"namespaces/{os.environ['POD_NAMESPACE']}"
    for _ in range(TRIES):
        try:
            if "deletionTimestamp" in ask(f"/api/v1/{namespace}")["metadata"]:  # the StatefulSet goes only after the pods
                return None
            found = ask(f"/apis/apps/v1/{namespace}/statefulsets/{STATEFUL_SET}")
            return None if "deletionTimestamp" in found["metadata"] else int(found["spec"]["replicas"])
        except OSError as error:
            reason = str(error)
            time.sleep(1)
    report(f"This pod cannot read its StatefulSet, and so does not know whether it must move its data away: {reason}")
    return None


def must_leave(wanted: int | None) -> bool:
    """With 0, the cluster only pauses."""
    return wanted is not None and 0 < wanted <= NUMBER


def hand_over_leaderships(brokers: list[int], wanted: int) -> None:
    """The pod's outside service is gone, so clients out there reach none of the partitions that it leads."""
    staying = [broker for broker in brokers if pod_of(broker) < wanted]
    for source in (broker for broker in brokers if pod_of(broker) == NUMBER):
        for target in staying:
            if any(partition["leader"] == source for partition in kraft_ctl("partitions")):
                with suppress(NodeError):  # the target lacks a replica of some
                    kraft_ctl("transfer-leadership", "--from", source, "--to", target)


def advance(wanted: int) -> str:
    """Take the next step, and say what the pod waits for; "" if its node is removed.

    Tasks run one at a time. Pods that are down go first, because they need the hook of another; then the highest.
    """
    is_down = {node["node_id"]: not node["reachable"] for node in kraft_ctl("nodes")}
    brokers = list(is_down)
    if NUMBER not in map(pod_of, brokers):
        return ""
    if os.environ.get("EXTERNAL_TYPE"):
        hand_over_leaderships(brokers, wanted)
    running = [task for task in kraft_ctl("task", "list") if task["state"] == "running" and task["unit"] != "offsets" and task["node_id"] is None]
    if running:
        return f"task {running[0]['id']} runs: {running[0]['what']}"
    leaving = [broker for broker in brokers if pod_of(broker) >= wanted]
    first = max(leaving, key=lambda broker: (is_down[broker], pod_of(broker), broker))
    task = kraft_ctl("decommission", first, "--yes", "--no-wait")
    return f"task {task['id']} runs: {task['what']}"


def cancel_removals(staying: Container[int]) -> None:
    """`replicas` was raised again."""
    for task in kraft_ctl("task", "list"):
        kind, _, broker = task["what"].rpartition(" ")
        if task["state"] == "running" and kind == "decommission node" and pod_of(int(broker)) in staying:
            kraft_ctl("task", "cancel", task["id"])


def leave(service: str) -> bool:
    """Wait until the node is removed, if its pod must leave. Returns whether it is."""
    wanted = wanted_pods()
    reported = ""
    while wanted is not None and must_leave(wanted):
        with suppress(OSError):  # a full disk must not stop the move
            HAS_BEGUN.touch()
        try:
            reason = advance(wanted)
        except NodeError as error:
            reason = f"{error}. To keep this pod, raise replicas again"
        if not reason:
            return True
        if reason != reported:
            report(f"replicas is {wanted}, so this pod stops when its data has moved to the others: {reason}")
            reported = reason
        time.sleep(POLL_S)
        latest = wanted_pods()
        has_api_failed = latest is None and do_others_stay(service)
        wanted = wanted if has_api_failed else latest
    if reported and wanted:
        with suppress(NodeError):  # another pod was quicker
            cancel_removals(range(wanted))
    return False


def stay() -> None:
    """The pod before this one ended during its move, by a crash or a pause, and its number is wanted again."""
    cancel_removals([NUMBER])
    HAS_BEGUN.unlink()


if __name__ == "__main__":
    stay()
