"""The way out of a pod whose number is no longer wanted: its node is decommissioned, and serves until all its data has moved."""

import os
import time
from contextlib import suppress

from kube_api import ACCOUNT, ask
from own_node import NUMBER, STATEFUL_SET, NodeError, do_others_stay, kraft_ctl, pod_of, report

POLL_S = 5
TRIES = 3


def wanted_pods() -> int | None:
    """The StatefulSet's `replicas`. None if it is deleted, or cannot be read."""
    if not (ACCOUNT / "token").exists():
        return None
    for _ in range(TRIES):
        with suppress(OSError):
            found = ask(f"/apis/apps/v1/namespaces/{os.environ['POD_NAMESPACE']}/statefulsets/{STATEFUL_SET}")
            return None if "deletionTimestamp" in found["metadata"] else int(found["spec"]["replicas"])
        time.sleep(1)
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

    Tasks run one at a time, and the highest pod goes first. Every leaving pod can start its task, because that pod may be down.
    """
    brokers = [node["node_id"] for node in kraft_ctl("nodes")]
    if NUMBER not in map(pod_of, brokers):
        return ""
    if os.environ.get("EXTERNAL_TYPE"):
        hand_over_leaderships(brokers, wanted)
    running = [task for task in kraft_ctl("task", "list") if task["state"] == "running" and task["unit"] != "offsets" and task["node_id"] is None]
    if running:
        return f"task {running[0]['id']} runs: {running[0]['what']}"
    last = max(brokers, key=lambda broker: (pod_of(broker), broker))
    task = kraft_ctl("decommission", last, "--yes", "--no-wait")
    return f"task {task['id']} runs: {task['what']}"


def cancel_removals(wanted: int) -> None:
    """`replicas` was raised again."""
    for task in kraft_ctl("task", "list"):
        kind, _, broker = task["what"].rpartition(" ")
        if task["state"] == "running" and kind == "decommission node" and pod_of(int(broker)) < wanted:
            kraft_ctl("task", "cancel", task["id"])


def leave(service: str) -> bool:
    """Wait until the node is removed, if its pod must leave. Returns whether it is."""
    wanted = wanted_pods()
    reported = ""
    while wanted is not None and must_leave(wanted):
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
            cancel_removals(wanted)
    return False
