"""`chronik doctor`: checks what most often goes wrong, and says how to repair it."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from cli.ctl.command import ADMIN_ACCESS, Answer, CommandError, Exit, Session, command
from cli.ctl.findings import OK, PROBLEM, WARNING, Finding
from cli.ctl.quantiles import percentiles
from cli.ctl.times import duration

MARKS = {OK: "ok", WARNING: "WARNING", PROBLEM: "PROBLEM"}
SLOW_FLUSH_MS = 20


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "doctor", ADMIN_ACCESS)(doctor)


def doctor(
    session: Session,
    config: Annotated[
        Path | None,
        typer.Option("--config", help="Configuration file of the node on this machine. Default: /etc/chronik/chronik.toml.", show_default=False),
    ] = None,
) -> Answer:
    """Find what is wrong, and how to repair it.

    Checks configuration, names, ports, clock, disk, memory and limits. Run it on the machine of a node: elsewhere it can check only the connections.
    Exit code 1 if there is a problem.
    """
    from cli.ctl.machine import runs_here

    findings = [*_configuration(config)]
    admin = session.admin()
    try:
        info, members = admin.get("/admin/node/info"), admin.get("/admin/cluster/members")
    except CommandError as error:
        if error.code != Exit.UNREACHABLE:
            raise
        findings += _without_node(config, str(error))
    else:
        findings += _health(admin.ask("/health").data)
        is_here = runs_here(info)
        findings += _addresses(session, info, members, is_here)
        findings += _memory(info, members)
        findings += _versions(members)
        findings += _replicas(admin.get("/admin/cluster/partitions"), members)
        findings += [Finding("security", WARNING, *text.partition("; ")[::2]) for text in info.get("security_warnings", ())]
        findings += _flushes(admin.metrics())
        findings += _machine(info, is_here)
    findings.sort(key=lambda one: (PROBLEM, WARNING, OK).index(one.level))
    problems = sum(one.level == PROBLEM for one in findings)
    text = [line for one in findings for line in _lines(one)]
    text += ["", f"{problems} problems" if problems != 1 else "1 problem"]
    data = {"problems": problems, "findings": [one._asdict() for one in findings]}
    return Answer(data, text, Exit.FAILED if problems else Exit.OK)


def _lines(finding: Finding) -> Iterator[str]:
    yield f"{MARKS[finding.level]:<8} {finding.check:<14} {finding.text}"
    if finding.remedy:
        yield f"{'':<8} {'':<14} → {finding.remedy}"


def _addresses(session: Session, info: Mapping[str, Any], members: Sequence[Mapping[str, Any]], is_here: bool) -> Iterator[Finding]:
    """Raft and admin ports of containers are for their neighbours, so they are checked only in a node's container."""
    from cli.ctl.doctor_addresses import check_advertised
    from cli.ctl.doctor_containers import check_listener, position_of

    if not info.get("container"):
        yield from _names_and_ports(members)
        yield from check_advertised(info, members, session.access, session.timeout_s)
        return
    if is_here:
        yield from _names_and_ports([{**one, "kafka_port": None} for one in members])
    host = session.admin().host
    yield from check_listener(position_of(host, is_here), host, info, members, session.access, session.timeout_s)


def _memory(info: Mapping[str, Any], members: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Several nodes in one container, as those of `dev`, share its limit. Nodes before 0.4.0 report none."""
    from broker.config import WORKER_STRIDE
    from broker.io.machine import lack_of_memory
    from chronik._base.address import host_of, is_loopback
    from chronik._values.size import size_text

    limit = info.get("machine", {}).get("memory_limit_bytes")
    if limit is None:
        return
    is_shared = info.get("container") and all(is_loopback(host_of(one["addr"])) for one in members)
    nodes = {one["node_id"] % WORKER_STRIDE for one in members}
    lack = lack_of_memory(limit, len(nodes) if is_shared else 1)
    if lack:
        text, _, remedy = lack.partition("; ")
        yield Finding("memory", PROBLEM, f"node {info['node_id']}: {text}", remedy)
    else:
        yield Finding("memory", OK, f"node {info['node_id']} may use {size_text(limit)}", "")


def _machine(info: Mapping[str, Any], is_here: bool) -> list[Finding]:
    from cli.ctl.doctor_disks import check_other_disks
    from cli.ctl.machine import check_clock, check_data_directory, check_open_files

    if is_here:
        data = info["paths"]["data"]
        return [check_data_directory(data), *check_other_disks(data), check_open_files(info["pid"]), check_clock(), _speed(info)]
    if info.get("container"):
        place = "in a container"
        remedy = f"run {info['container']['exec']} chronik doctor"
    else:
        place = "on another machine or as another user"
        remedy = "run chronik doctor there, as its user or root"
    return [Finding("machine", WARNING, f"node {info['node_id']} runs {place}: its clock, disk and limits were not checked", remedy)]


def _configuration(flag: Path | None) -> Iterator[Finding]:
    from cli.config import ConfigError, find_file, load

    path = None
    try:
        path = find_file(str(flag) if flag is not None else None, os.environ)
        if path is not None:
            for warning in load({}, os.environ, path).warnings:
                yield Finding("configuration", WARNING, warning, "")
            yield Finding("configuration", OK, f"{path} is valid", "")
    except ConfigError as error:
        for problem in error.problems:
            yield Finding("configuration", PROBLEM, problem, f"correct {path}, then restart the node" if path is not None else "")


def _without_node(config: Path | None, why: str) -> Iterator[Finding]:
    """No node responds: look whether one could start here, and which of its seeds it would reach."""
    from chronik._base.place import advice_for
    from cli.config import ConfigError, find_file, load, node_config
    from cli.ctl.doctor_disks import check_disks_of_stopped_node
    from cli.ctl.machine import check_clock, check_connection, check_data_directory, check_ports_of_stopped_node

    docker = "docker ps -a; docker logs CONTAINER"
    logs = advice_for(
        machine=f"on the machine of a node: systemctl status chronik; journalctl -u chronik -n 50. For a container: {docker}",
        container=f"on the host: {docker}",
        pod="kubectl describe pod POD; kubectl logs POD, also with --previous",
    )
    yield Finding("node", PROBLEM, why, logs)
    try:
        path = find_file(str(config) if config is not None else None, os.environ)
        if path is None:
            return
        found = node_config(load({}, os.environ, path))
    except ConfigError:
        return  # reported already
    yield from check_ports_of_stopped_node(found)
    yield check_data_directory(str(found.data_dir))
    yield from check_disks_of_stopped_node(found)
    for seed in found.seeds:
        if seed.node_id != found.node_id:
            yield check_connection(f"node {seed.name}", seed.address, "Raft", "start that node, or correct seed_nodes; open the port in its firewall")
    yield check_clock()


def _health(found: Mapping[str, Any]) -> Iterator[Finding]:
    if found["status"] == "healthy":
        yield Finding("health", OK, "the cluster is healthy", "")
    for one in (*found.get("problems", ()), *found.get("notices", ())):
        yield Finding("health", PROBLEM if one["severity"] == "unhealthy" else WARNING, one["reason"], one["action"])


def _names_and_ports(members: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    """Whether this machine reaches all ports of all nodes. Those that work are one finding, and a node without any that does."""
    reached = asked = 0
    for member in members:
        found = list(_connections(member, alone=len(members) == 1))
        wrong = [one for one in found if one.level != OK]
        reached, asked = reached + len(found) - len(wrong), asked + len(found)
        if len(wrong) == len(found) > 1 and {one[:2] for one in wrong} == {("ports", PROBLEM)}:
            yield wrong[0]._replace(text=f"{wrong[0].text}; nor can its other ports", remedy="start the node, or open its ports in its firewall")
        else:
            yield from wrong
    if reached:
        yield Finding("ports", OK, f"{reached} of {asked} ports of the nodes accept connections from this machine", "")


def _connections(member: Mapping[str, Any], alone: bool) -> Iterator[Finding]:
    """A node that is `alone` has no Raft port."""
    from cli.ctl.machine import check_connection

    name, host = f"node {member['node_id']}", member["addr"].rpartition(":")[0]
    if not alone:
        yield check_connection(name, member["addr"], "Raft", "start the node, or open the port in its firewall for the other nodes")
    for what, port, address in (
        ("Kafka", member.get("kafka_port"), member.get("advertised_host") or host),
        ("admin", member.get("admin_port"), host),
    ):
        if port:
            yield check_connection(name, f"{address}:{port}", what, f"start the node, or open port {port} in its firewall")


def _replicas(partitions: Sequence[Mapping[str, Any]], members: Sequence[Mapping[str, Any]]) -> list[Finding]:
    from cli.ctl.redundancy import at_risk, warnings

    return warnings(at_risk(partitions), [one["node_id"] for one in members])


def _versions(members: Sequence[Mapping[str, Any]]) -> Iterator[Finding]:
    found = {one["version"] for one in members if one.get("version")}
    if len(found) > 1:
        yield Finding(
            "versions", WARNING, f"the nodes have different versions: {', '.join(sorted(found))}", "finish the upgrade (docs/operations/upgrade.md)"
        )


def _flushes(metrics: Mapping[str, Mapping[str, float]]) -> Iterator[Finding]:
    p99 = percentiles(metrics["chronik_wal_fsync_latency_seconds_bucket"], 1000)["p99_ms"]
    if p99 is not None and p99 > SLOW_FLUSH_MS:
        text = f"one of a hundred flushes takes up to {duration(p99) if p99 >= 1000 else f'{p99:g} ms'}; producers wait for them"
        yield Finding("disk speed", WARNING, text, "use a local SSD, and no other program on that disk (docs/operations/high-write-latency.md)")
    elif p99 is not None:
        yield Finding("disk speed", OK, f"99 of 100 flushes take at most {p99:g} ms", "")


def _speed(info: Mapping[str, Any]) -> Finding:
    if info["hot_modules"] == "compiled":
        return Finding("program", OK, f"version {info['version']}, compiled", "")
    return Finding(
        "program",
        WARNING,
        f"version {info['version']} is not compiled, and needs more CPU time",
        info.get("how_to_run_compiled") or "install it again with a C compiler and CHRONIK_COMPILED=1 (docs/operations/install.md)",
    )
