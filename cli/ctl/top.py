"""`chronik top`: what the cluster does now, live in the terminal."""

from __future__ import annotations

import shutil
import sys
import textwrap
import time
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any

import typer

from chronik._base.terminal import ONE_LINE
from chronik._values.size import size_text
from cli.ctl.cluster import problem_lines
from cli.ctl.command import ADMIN, Answer, CommandError, Exit, Session, command
from cli.ctl.output import render, table
from cli.ctl.quantiles import percentiles
from cli.ctl.times import duration

if TYPE_CHECKING:
    from cli.ctl.admin import Admin, Look

NODES = {
    "node_id": "ID",
    "role": "ROLE",
    "health": "HEALTH",
    "cpu": "CPU %",
    "memory": "MEMORY",
    "disk": "DISK FREE",
    "leading": "LEADS",
    "connections": "CLIENTS",
    "produce": "PRODUCE/S",
    "fetch": "FETCH/S",
    "in": "IN/S",
    "out": "OUT/S",
    "p99": "PRODUCE P99 MS",
}
GROUPS = {"group": "GROUP", "status": "STATUS", "lag": "LAG", "age": "BEHIND"}
GROUPS_SHOWN = 5
PROBLEMS_SHOWN = 6
ACCEPTED_WRITES = ("chronik_produce_latency_seconds_bucket", 'outcome="accepted"')
ALL_WRITES = ("chronik_request_latency_seconds_bucket", 'api="Produce"')
"""Nodes before 0.8.0 have only this latency, which includes refusals."""
FIRST_S = 1.0
"""Time between the first two looks. Rates need two."""


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "top", ADMIN)(top)


def top(
    session: Session,
    interval: Annotated[float, typer.Option("--interval", help="Seconds between two updates.", min=0.5, max=60)] = 2,
) -> Answer | None:
    """Show the load of all nodes, live.

    CPU, memory, requests, problems and slow consumers. Until Ctrl-C; without a terminal, once.
    """
    live = sys.stdout.isatty() and session.output_format == "text"
    admin = session.admin()
    before = admin.metrics_of_nodes()
    time.sleep(FIRST_S)
    try:
        while True:
            try:
                now = admin.metrics_of_nodes()
                answer = _frame(admin, before, now)
            except CommandError as error:
                if not live:
                    raise
                now, answer = before, Answer({}, [time.strftime("%H:%M:%S"), *textwrap.wrap(str(error), shutil.get_terminal_size()[0])])
            if not live:
                return answer
            _draw(render(answer, "text").splitlines())
            before = now
            time.sleep(interval)
    except KeyboardInterrupt:
        print()
        return None  # the way to end it


def _draw(lines: Sequence[str]) -> None:
    """Replace the contents of the terminal, without flicker."""
    width, height = shutil.get_terminal_size()
    shown = [line.translate(ONE_LINE)[:width] for line in lines[: height - 1]]
    sys.stdout.write("\x1b[H" + "".join(f"{line}\x1b[K\n" for line in shown) + "\x1b[J")
    sys.stdout.flush()


def _frame(admin: Admin, before: Mapping[int, Look], now: Mapping[int, Look]) -> Answer:
    health, members = admin.ask("/health").data, admin.get("/admin/cluster/members")
    nodes = [_node(member, before.get(member["node_id"]), now.get(member["node_id"])) for member in members]
    notable = (one for one in admin.get("/admin/groups") if one["lag"] or one["status"] != "ok")
    groups = sorted(notable, key=lambda one: (one["status"] == "ok", -one["lag_ms"]))
    silent = {node: look.error for node, look in now.items() if look.error}
    head = f"{time.strftime('%H:%M:%S')}  {health['status'].upper()}  {len(now) - len(silent)}/{len(members)} nodes"
    headlines = [f"- {message['headline']}" for message in health.get("messages", ())]
    text = [head, *(headlines or problem_lines(health))[:PROBLEMS_SHOWN]]
    text += [f"no figures of node {one['node_id']}: {silent[one['node_id']]}" for one in members if one["reachable"] and one["node_id"] in silent]
    text += ["", *table([_shown(one) for one in nodes], NODES)]
    if groups:
        text += ["", *table([{**one, "age": duration(one["lag_ms"])} for one in groups[:GROUPS_SHOWN]], GROUPS)]
    data = {"status": health["status"], "reasons": health.get("reasons", []), "nodes": nodes, "groups": groups}
    return Answer(data, text, Exit.OK if health["status"] == "healthy" else Exit.FAILED)


def _node(member: Mapping[str, Any], before: Look | None, now: Look | None) -> dict[str, Any]:
    found = {"node_id": member["node_id"], "role": member["state"], "health": member.get("health") or "unreachable"}
    if now is None or now.error:
        return found
    metrics = now.metrics

    def value(name: str, labels: str = "") -> float:
        return metrics.get(name, {}).get(labels, 0.0)

    def rate(name: str, labels: str = "") -> float | None:
        if before is None or before.error or now.at_s <= before.at_s:
            return None
        return round(max(0.0, value(name, labels) - before.metrics.get(name, {}).get(labels, 0.0)) / (now.at_s - before.at_s), 3)

    buckets, label = ACCEPTED_WRITES if ACCEPTED_WRITES[0] in metrics else ALL_WRITES
    old = before.metrics.get(buckets, {}) if before is not None else {}
    recent = {labels: count - old.get(labels, 0) for labels, count in metrics.get(buckets, {}).items() if label in labels}
    return {
        **found,
        "cpu_cores": rate("process_cpu_seconds_total"),
        "memory_bytes": int(value("process_resident_memory_bytes")),
        "disk_free_bytes": int(value("chronik_disk_free_bytes")),
        "leading": int(value("chronik_raft_groups", 'role="leader"')),
        "connections": int(value("chronik_connections")),
        "produce_per_second": rate("chronik_requests_total", 'api="Produce"'),
        "fetch_per_second": rate("chronik_requests_total", 'api="Fetch"'),
        "in_bytes_per_second": rate("chronik_network_received_bytes_total"),
        "out_bytes_per_second": rate("chronik_network_sent_bytes_total"),
        "produce_p99_ms": percentiles(recent, 1000)["p99_ms"],
    }


def _shown(node: Mapping[str, Any]) -> dict[str, Any]:
    """A node as a row of the table."""

    def size(name: str) -> str | None:
        return size_text(int(node[name])) if node.get(name) is not None else None

    cpu = node.get("cpu_cores")
    rates = {name: None if node.get(f"{name}_per_second") is None else round(node[f"{name}_per_second"]) for name in ("produce", "fetch")}
    return {
        **{name: node.get(name) for name in ("node_id", "role", "health", "leading", "connections")},
        **rates,
        "cpu": None if cpu is None else round(100 * cpu),
        "memory": size("memory_bytes"),
        "disk": size("disk_free_bytes"),
        "in": size("in_bytes_per_second"),
        "out": size("out_bytes_per_second"),
        "p99": node.get("produce_p99_ms"),
    }
