"""`chronik collect-diagnostics`: the state of all nodes in one archive."""

from __future__ import annotations

import io
import json
import os
import time
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import ADMIN, Answer, CommandError, Exit, Session, command, usage
from cli.ctl.task import run_on_node
from cli.progress import progress_bar

if TYPE_CHECKING:
    from cli.ctl.admin import Admin

CLUSTER_ROUTES = ("/admin/cluster", "/admin/cluster/members", "/admin/cluster/partitions", "/admin/tasks", "/admin/groups")
NODE_ROUTES = ("/health", "/admin/node/info", "/admin/raft/state", "/admin/snapshot/info", "/admin/log-level", "/admin/log", "/metrics")
SECRETS = ("token", "password", "secret", "credential")


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "collect-diagnostics", ADMIN)(collect_diagnostics)


def collect_diagnostics(
    session: Session,
    output: Annotated[
        Path | None, typer.Option("--output", help="File to write. Default: chronik-diagnostics-TIME.tar.gz.", show_default=False)
    ] = None,
    node: Annotated[int | None, typer.Option("--node", help="Let this node collect it, as a task, and keep it in its data directory.")] = None,
) -> Answer:
    """Save the state of all nodes in one archive.

    For a bug report. Begins with FINDINGS.txt, which lists all problems. Contains the last log lines of the nodes, but no records and no secrets.
    """
    if node is not None:
        if output is not None:
            raise usage("with --node the archive stays on the node; leave out --output, and download /admin/diagnostics from it")
        return run_on_node(session, node, "/admin/diagnostics")
    admin = session.admin()
    files = dict(_ask(admin, "cluster", CLUSTER_ROUTES))
    findings: list[str] = []
    members = admin.get("/admin/cluster/members")
    with progress_bar("collecting", "nodes") as progress:
        for done, member in enumerate(members, 1):
            name = f"node-{member['node_id']}"
            found = dict(_ask(admin.for_node(member), name, NODE_ROUTES))
            files |= found
            findings += _findings(name, found)
            progress(done, len(members))
    path = output or Path(time.strftime("chronik-diagnostics-%Y%m%dT%H%M%SZ.tar.gz", time.gmtime()))
    text = "\n".join(findings or ["no problems"]) + "\n"
    import tarfile  # not for --help

    with open(path, "wb", opener=_open_private) as file, tarfile.open(fileobj=file, mode="w:gz") as archive:
        for name, content in (("FINDINGS.txt", text), *sorted(files.items())):
            entry = tarfile.TarInfo(f"{path.name.partition('.')[0]}/{name}")
            data = content.encode()
            entry.size, entry.mtime, entry.mode = len(data), int(time.time()), 0o600
            archive.addfile(entry, io.BytesIO(data))
    return Answer({"path": str(path), "files": len(files) + 1, "nodes": len(members), "findings": findings}, [*findings, f"wrote {path}"])


def _open_private(path: str, flags: int) -> int:
    """The logs in an archive name users."""
    if os.path.isfile(path):
        os.chmod(path, 0o600)
    return os.open(path, flags, 0o600)


def _ask(admin: Admin, folder: str, routes: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    """(file name, content) of each route. What cannot be fetched has the error as its content."""
    for route in routes:
        name = f"{folder}/{route.removeprefix('/admin/').strip('/').replace('/', '-')}"
        try:
            status, data = admin.ask(route)
        except CommandError as error:
            yield f"{name}.error.txt", f"{error}\n"
            if error.code == Exit.UNREACHABLE:
                return
            continue
        if status == 401:
            yield f"{name}.denied.txt", "this needs admin.token of the node; give it with --token\n"
            continue
        yield (f"{name}.txt", data) if isinstance(data, str) else (f"{name}.json", json.dumps(without_secrets(data), indent=1) + "\n")


def _findings(name: str, files: Mapping[str, str]) -> Iterator[str]:
    """The problems that a node reports, or that it does not respond."""
    health = files.get(f"{name}/health.json")
    if health is None:
        yield f"{name}: {files[f'{name}/health.error.txt'].strip()}"
        return
    yield from (f"{name}: {reason}" for reason in json.loads(health).get("reasons", ()))
    if refusal := files.get(f"{name}/log.denied.txt"):
        yield f"{name}: its log is missing in this archive: {refusal.strip()}"


def without_secrets(data: Any) -> Any:
    """The data with "(removed)" for each value whose name suggests a secret."""
    if isinstance(data, dict):
        return {name: "(removed)" if any(word in name.lower() for word in SECRETS) else without_secrets(value) for name, value in data.items()}
    return [without_secrets(one) for one in data] if isinstance(data, list) else data
