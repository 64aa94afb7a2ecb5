"""Where the time of requests goes: `latency-breakdown`, `trace-request`, `profile`."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import ADMIN_CHANGE, ADMIN_READ, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.output import table
from cli.ctl.quantiles import percentiles

if TYPE_CHECKING:
    from cli.ctl.admin import Admin, Look, Metrics

PHASES = {"api": "REQUEST", "phase": "PHASE", "p50_ms": "P50 MS", "p95_ms": "P95 MS", "p99_ms": "P99 MS", "share": "SHARE", "what": "MEANING"}
MEANINGS = {
    ("Produce", "queue"): "waits for earlier requests, or for memory",
    ("Produce", "decode"): "reads the request",
    ("Produce", "append"): "waits for the flush before its own",
    ("Produce", "fsync"): "the leader writes to its disk",
    ("Produce", "replicate"): "waits for a majority of the disks",
    ("Produce", "respond"): "makes the response",
    ("Fetch", "queue"): "waits for earlier requests, or for memory",
    ("Fetch", "decode"): "reads the request",
    ("Fetch", "wait"): "waits for new records",
    ("Fetch", "read"): "reads the records",
    ("Fetch", "respond"): "makes the response",
}
TOTAL = "in all"
METRIC = "chronik_request_phase_seconds"
WHOLE = "chronik_request_latency_seconds"


def add_to(app: typer.Typer) -> None:
    """Add the commands to the top level."""
    command(app, "latency-breakdown", ADMIN_READ)(latency_breakdown)
    command(app, "trace-request", ADMIN_CHANGE)(trace_request)
    command(app, "profile", ADMIN_CHANGE)(profile)


def latency_breakdown(
    session: Session,
    seconds: Annotated[float, typer.Option("--seconds", help="Measure for so long. Default: everything since the nodes have started.", min=0)] = 0,
    node: Annotated[int | None, typer.Option("--node", help="Only requests to this node.", show_default=False)] = None,
) -> Answer:
    """Show where the time of requests goes.

    Produce and Fetch requests to all nodes. Percentiles are upper bounds.
    """
    admin = session.admin()
    before = _together(admin.metrics_of_nodes(node)) if seconds else {}
    time.sleep(seconds)
    looks = admin.metrics_of_nodes(node)
    if all(look.error for look in looks.values()):
        raise CommandError(Exit.UNREACHABLE, "; ".join(f"node {number}: {look.error}" for number, look in looks.items()))
    after = _together(looks)
    rows = [row for api in ("Produce", "Fetch") for row in _breakdown(api, before, after)]
    shown = [{**row, "share": f"{row['share_percent']} %", "what": MEANINGS.get((row["api"], row["phase"]), "")} for row in rows]
    text = table(shown, PHASES) if rows else ["no requests of clients yet" if not seconds else f"no request has ended within {seconds:g} s"]
    return Answer(rows, [*text, *(f"without node {number}: {look.error}" for number, look in looks.items() if look.error)])


def _together(nodes: Mapping[int, Look]) -> Metrics:
    """The sums of the latency histograms of several nodes."""
    found: dict[str, dict[str, float]] = {}
    for look in nodes.values():
        for name, values in look.metrics.items():
            if name.startswith((METRIC, WHOLE)):
                sums = found.setdefault(name, {})
                for labels, value in values.items():
                    sums[labels] = sums.get(labels, 0) + value
    return found


def _breakdown(api: str, before: Metrics, after: Metrics) -> list[dict[str, Any]]:
    """One row per phase, and one for the whole request. Empty without requests."""

    def grown(name: str, *labels: str) -> dict[str, float]:
        """Values of a metric with all these labels, since `before`."""
        old = before.get(name, {})
        return {found: value - old.get(found, 0) for found, value in after.get(name, {}).items() if all(label in found for label in labels)}

    sums = {phase: sum(grown(f"{METRIC}_sum", f'api="{api}"', f'phase="{phase}"').values()) for name, phase in MEANINGS if name == api}
    total_s = sum(sums.values())
    whole = grown(f"{WHOLE}_bucket", f'api="{api}"')
    if not total_s or not max(whole.values(), default=0):
        return []
    rows = [
        {
            "api": api,
            "phase": phase,
            **percentiles(grown(f"{METRIC}_bucket", f'api="{api}"', f'phase="{phase}"'), 1000),
            "share_percent": round(100 * spent_s / total_s),
        }
        for phase, spent_s in sums.items()
    ]
    return [*rows, {"api": api, "phase": TOTAL, **percentiles(whole, 1000), "share_percent": 100}]


def trace_request(
    session: Session,
    key: Annotated[str, typer.Option("--key", help="Key of the record, as a text.", show_default=False)],
    topic: Annotated[str, typer.Option("--topic", help="Only records of this topic.")] = "",
    wait: Annotated[float, typer.Option("--wait", help="Seconds to wait for a record with this key.", min=0.1, max=60)] = 10,
) -> Answer:
    """Follow one record to the disks of all nodes.

    Waits for the next record with this key, and shows when each step was reached.
    """
    admin = session.admin(max(session.timeout_s, wait + 5))
    found = admin.post("/admin/trace", {"key": key, "topic": topic, "wait_seconds": wait})
    client = f"{found['client_id']} at {found['client']}" if found["client_id"] else found["client"]
    text = [f"{found['topic']}-{found['partition']}, offset {found['offset']}: from {client} to node {found['node_id']}", ""]
    return Answer(found, text + _steps(found["steps"]))


def _steps(steps: Sequence[Mapping[str, Any]]) -> list[str]:
    return [f"{step['ms']:9.2f} ms  {step['text']}" for step in steps]


def profile(
    session: Session,
    seconds: Annotated[float, typer.Option("--seconds", help="How long to measure.", min=1, max=600)] = 30,
    output: Annotated[Path, typer.Option("--output", help="File to write; open it in a browser.")] = Path("profile.svg"),
    node: Annotated[int | None, typer.Option("--node", help="Id of the node. Default: the first one that responds.", show_default=False)] = None,
) -> Answer:
    """Show what a node uses its CPU for.

    Writes a flame graph. Slows the node down a little meanwhile.
    """
    if not output.parent.is_dir():
        raise usage(f"--output: the directory {output.parent} does not exist")
    admin = session.admin().one_node(node)
    admin.post("/admin/profile/start", {})
    try:
        time.sleep(seconds)
    finally:
        size = _stop(admin)
    output.write_text(admin.get("/admin/profile/flamegraph"), "utf-8")
    return Answer({"path": str(output), "size_bytes": size}, [f"wrote {output}"])


def _stop(admin: Admin) -> int:
    return int(admin.post("/admin/profile/stop", {})["size_bytes"])
