"""The session, and the state of the cluster: overview, charts, phases of requests, Raft groups."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

from fastapi import APIRouter, Response

from broker.network.phases import PHASES
from broker.node.health.addresses import ClientAddress
from broker.node.health.history import INTERVAL_S, SAMPLES
from broker.version import VERSION
from chronik._base.address import join_address
from chronik._kafka.security.acls import Resource
from gateway.console.visit import Int, Name, Reading, answer
from gateway.node import Refused
from wal.entry import META_TOPIC

routes = APIRouter()
Json = Mapping[str, Any]

_SERIES: Mapping[str, Callable[[list[int]], int]] = {
    "bytes_in": sum,
    "bytes_out": sum,
    "bytes_refused": sum,
    "lag": sum,
    "produce_p50_us": max,
    "produce_p99_us": max,
    "refused_p99_us": max,
    "disk_used_bytes": max,
}
"""How the values of the nodes are combined. Nodes before 0.8.0 report no refusals."""


@routes.get("/session")
def session(visit: Reading) -> Response:
    terms = visit.terms
    user = {"user": visit.caller.user, "logged_in": terms.logged_in, "may": visit.rights(Resource.CLUSTER), "public_status": terms.public_status}
    return answer({**user, "read_only": terms.read_only, "registry": terms.registry, "node_id": visit.node.node_id, "version": VERSION})


@routes.get("/overview")
def overview(visit: Reading, host: Name = "localhost") -> Response:
    """`host`: the one under which the browser has reached this node."""
    visit.check_sees_status()
    cluster, details = visit.node.ask("cluster"), visit.ask_all("node")
    for member in cluster["members"]:
        member["details"] = details.get(member["node_id"])
    addresses = [ClientAddress(*fields) for node in details.values() for fields in node.get("addresses", ())]
    tasks = sorted(visit.node.ask("tasks"), key=lambda task: task["state"] != "running")
    return answer({**cluster, "tasks": tasks, "services": services(addresses, host.strip("[]"))})


def services(addresses: Iterable[ClientAddress], used_host: str) -> list[Json]:
    """One row for each service and protocol, with the addresses of all its nodes."""
    texts: dict[tuple[str, str], list[str]] = defaultdict(list)
    for one in addresses:
        text = join_address(one.host or used_host, one.port)
        protocol = one.protocol
        if protocol.startswith("http"):
            text = one.url or f"{protocol}://{text}"
            protocol = text.partition(":")[0].upper()
        if one.mechanisms:
            protocol += f" with {', '.join(one.mechanisms)}"
        texts[one.service, protocol].append(text)
    return [{"service": service, "protocol": protocol, "addresses": list(dict.fromkeys(found))} for (service, protocol), found in texts.items()]


@routes.get("/history")
def history(visit: Reading) -> Response:
    visit.check_sees_status()
    return answer(combined(visit.ask_all("history").values()))


def combined(histories: Iterable[Sequence[Json]]) -> dict[str, list[Any]]:
    """The series of the cluster. The newest time is left out while a node has yet to sample it: its sum would look like a drop."""
    by_time: dict[int, list[Json]] = defaultdict(list)
    for points in histories:
        for point in points:
            by_time[point["time_s"]].append({**point, **point["levels"]})
    times = sorted(by_time)[-SAMPLES:]
    if len(times) > 1 and len(by_time[times[-1]]) < len(by_time[times[-2]]):
        times.pop()
    series: dict[str, list[Any]] = {"times": times}
    for name, combine in _SERIES.items():
        known = ([point[name] for point in by_time[time_s] if point.get(name) is not None] for time_s in times)
        series[name] = [combine(values) if values else None for values in known]
    return series


@routes.get("/requests")
def requests(visit: Reading, minutes: Int = 5, node: Int | None = None) -> Response:
    """The mean time of each phase."""
    visit.check_sees_status()
    histories, count = visit.ask_all("history"), max(1, 60 * minutes // INTERVAL_S)
    points = [point for number, own in histories.items() if node in (None, number) for point in own[-count:]]
    apis = []
    for api, names in PHASES.items():
        samples, *totals_us = (sum(point["phases"][api][index] for point in points) for index in range(1 + len(names)))
        phases = [{"name": name, "mean_us": total // max(1, samples)} for name, total in zip(names, totals_us, strict=True)]
        apis.append({"api": api, "samples": samples, "phases": phases})
    return answer({"nodes": sorted(histories), "apis": apis})


@routes.get("/raft")
def raft(visit: Reading, topic: Name, partition: Int) -> Response:
    """Each replica reports its own state. How far it is behind comes from the leader, who also knows that of unreachable ones."""
    if topic == META_TOPIC:
        visit.check_sees_status()
    else:
        visit.client.topic(topic)  # needs the right to describe it
    states = visit.ask_all("raft", topic=topic, number=partition)
    if not states:
        raise Refused("not_found", f"no running node has a replica of {topic}-{partition}", "see the partitions of the topic")
    newest = max(states.values(), key=lambda state: (state["term"], state["role"] == "leader", state["log"]["last_index"]))
    last_index = newest["log"]["last_index"]
    held = {node: state["log"]["last_index"] for node, state in states.items()}
    held |= {peer["node_id"]: peer["match_index"] for peer in newest["peers"] if peer["match_index"]}
    nodes = sorted({*states, *(peer["node_id"] for peer in newest["peers"])})
    replicas = [{"node_id": node, "state": states.get(node), "behind": max(0, last_index - held[node]) if node in held else None} for node in nodes]
    leader = newest["node_id"] if newest["role"] == "leader" else None
    return answer({"leader": leader, "term": newest["term"], "commit_index": newest["commit_index"], "last_index": last_index, "replicas": replicas})


@routes.get("/mirrors")
def mirrors(visit: Reading) -> Response:
    visit.check_sees_status()
    return answer(visit.node.ask("mirrors"))


@routes.get("/remote")
def remote(visit: Reading) -> Response:
    visit.check_sees_status()
    return answer(visit.node.ask("remote"))
