"""The work of `chronik mirror`: requests that are repeated until they are done, and their results as text."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any
from urllib.parse import urlencode

import msgspec

from broker.metadata.mirrors import NOTHING_SELECTED, SourceAccess, selects
from broker.mirror.topic_patterns import as_meant, notes_on
from chronik._base.address import join_address
from chronik._kafka.security.client_properties import read_access
from chronik._values.address import read_addresses
from chronik._values.duration import read_duration_ms
from chronik._values.path import read_path
from chronik._values.size import read_size, size_text
from cli.ctl.admin import Admin
from cli.ctl.command import Answer, CommandError, Exit, Session, usage
from cli.ctl.exits import reading
from cli.ctl.output import cell, counted, table
from cli.progress import progress_bar

Json = Mapping[str, Any]
CHECK_S = 20
"""A node may need this long to ask the source, and to wait for what is on its way."""
_LAG = {"state": "STATE", "lag": "LAG", "lag_s": "BEHIND (s)"}


def fields_of(source: str | None, topics: str | None, command_config: str | None, throttle: str | None) -> dict[str, Any]:
    """The flags that are given, for a request."""
    fields: dict[str, Any] = {} if topics is None else {"topics": topics}
    access = SourceAccess()
    if command_config is not None:
        with reading("--command-config"):
            access, unused = read_access(read_path(command_config))
        fields["access"] = msgspec.to_builtins(access)
        if unused:
            print(f"note: without effect on a mirror: {', '.join(unused)}", file=sys.stderr)
    if source is not None:
        with reading("--from"):
            addresses = read_addresses(source, 9092)
        if any((one.tls and not access.tls) or (one.scheme.startswith("sasl_") and not access.mechanism) for one in addresses):
            raise usage("--from asks for TLS or a login; add --command-config with that security.protocol")
        fields["servers"] = [join_address(one.host, one.port) for one in addresses]
    if throttle is not None:
        with reading("--throttle"):
            fields["bytes_per_second"] = read_size(throttle.removesuffix("/s"))
    return fields


def _marked(mark: str, texts: Iterable[str]) -> list[str]:
    return [f"{mark}: {cell(text)}" for text in texts]


def _size(size_bytes: int | None) -> str:
    return "unknown" if size_bytes is None else size_text(size_bytes)


def _with_seconds(rows: Iterable[Json]) -> list[Json]:
    return [{**row, "lag_s": None if row["lag_ms"] is None else row["lag_ms"] // 1000} for row in rows]


def created(found: Json) -> Answer:
    name, rows = found["name"], [{**topic, "size": _size(topic["size_bytes"])} for topic in found["topics"]]
    counts = [counted(len(rows), "topic"), counted(found["groups"], "group"), *([] if found["acls"] is None else [counted(found["acls"], "ACL")])]
    lines = [
        *table(rows, {"topic": "TOPIC", "partitions": "PARTITIONS", "replicas": "REPLICAS", "size": "SIZE"}),
        f"{', '.join(counts)}; size: {_size(found['size_bytes'])}, disk needed: {_size(found['disk_bytes'])}, free: {_size(found['free_bytes'])}",
        *_marked("note", found["notes"]),
        f"created mirror {name}; see chronik mirror status {name}" if found["created"] else "nothing was changed",
    ]
    return Answer(found, lines)


def listed(admin: Admin) -> Answer:
    found = admin.get("/admin/mirrors")
    return Answer(found, table(_with_seconds(found), {"name": "MIRROR", "source": "SOURCE", **_LAG}) if found else ["no mirrors"])


def _status(admin: Admin, name: str) -> Any:
    return admin.get(f"/admin/mirrors/status?{urlencode({'name': name, 'check': 'true'}, errors='replace')}")


def status(admin: Admin, name: str, partitions: bool) -> Answer:
    found = _status(admin, name)
    throttle = f", at most {size_text(found['bytes_per_second'])}/s for each broker" if found["bytes_per_second"] else ""
    lines = [f"mirror {name} from {cell(found['source'])}: {found['state']}{throttle}"]
    if partitions:
        offsets = {"end_offset": "END", "source_end_offset": "END IN SOURCE"}
        lines += table(_with_seconds(found["partitions"]), {"topic": "TOPIC", "partition": "PARTITION", **offsets, **_LAG, "reason": "REASON"})
    elif found["topics"]:
        lines += table(_with_seconds(found["topics"]), {"topic": "TOPIC", "partitions": "PARTITIONS", **_LAG})
    if found["promoted_topics"]:
        lines.append(f"promoted: {', '.join(found['promoted_topics'])}")
        lines.append("note: compacted topics keep their new tombstones for a revert, until you delete the mirror")
    lines += _marked("problem", found["problems"]) + _marked("warning", found["warnings"])
    lines += _marked("not complete", found.get("missing", ()))
    return Answer(found, lines, Exit.FAILED if found.get("missing") or found["state"] == "stopped" else Exit.OK)


def promote(session: Session, request: Json, quiet_for: str, yes: bool, dry_run: bool = False) -> Answer:
    attempt = _attempts(session, "/admin/mirrors/promote", request, quiet_for)
    plan = _show_plan(attempt)
    if dry_run:
        return Answer({**plan, "dry_run": True}, ["dry run: nothing was changed"])
    new = set(plan["topics"]).difference(plan.get("earlier", ()))
    session.confirm(f"Stop copying {counted(len(new), 'topic')}, and allow writes here?", yes)
    found = _until("promoted", attempt, session.timeout_s)
    lines = _new_warnings(plan, found)
    lines += [f"took the last offsets of {counted(len(found['groups']), 'group')}"] if found["groups"] else []
    lines += [] if new else ["all these topics were promoted before"]
    failed = found.get("missing") or (request["force"] and not new)  # the latter has neither promoted nor checked anything
    return Answer(found, [*lines, f"open for writes: {', '.join(found['topics'])}"], Exit.FAILED if failed else Exit.OK)


def revert(session: Session, request: Json, quiet_for: str, yes: bool) -> Answer:
    attempt = _attempts(session, "/admin/mirrors/revert", request, quiet_for)
    plan = _show_plan(attempt)
    names = ", ".join(plan["topics"])
    question = f"Close {names} here, and write up to {counted(plan['lag'], 'record')} and the offsets of groups to the source?"
    session.confirm(f"Open {names} here again? The source keeps what it has received." if request["cancel"] else question, yes)
    found = _until("done", attempt, session.timeout_s)
    if request["cancel"]:
        return Answer(found, [f"open for writes: {names}"])
    counts = f"the source has received {counted(found['records'], 'record')}, and the offsets of {counted(len(found['groups']), 'group')}"
    lines = [*_new_warnings(plan, found), counts, f"back in the source: {names}"]
    left_behind = found.get("left_behind", [])  # a node of 0.3.0 does not say
    return Answer(found, lines + _marked("not complete", left_behind), Exit.FAILED if left_behind else Exit.OK)


def _attempts(session: Session, path: str, request: Json, quiet_for: str) -> Callable[..., Json]:
    with reading("--quiet-for"):
        quiet_ms = read_duration_ms(quiet_for, 1000)
    admin = session.admin(session.timeout_s + CHECK_S + quiet_ms / 1000)
    return lambda **more: admin.post(path, {**request, "quiet_ms": quiet_ms, **more})


def _show_plan(attempt: Callable[..., Json]) -> Json:
    """Print the warnings before anything changes."""
    plan = attempt(dry_run=True)
    for line in _marked("warning", plan["warnings"]):
        print(line, file=sys.stderr)
    return plan


def _new_warnings(plan: Json, found: Json) -> list[str]:
    return _marked("warning", (text for text in found["warnings"] if text not in plan["warnings"]))


def _until(done: str, attempt: Callable[[], Json], patience_s: float) -> Json:
    """Gives up after `patience_s` without progress."""
    total, lag, moved_s = 1, -1, time.monotonic()
    warnings: dict[str, None] = {}
    with progress_bar("waiting for the copy", "offsets") as show:
        while True:
            found = attempt()
            warnings.update(dict.fromkeys(found["warnings"]))
            if found[done]:
                return {**found, "warnings": list(warnings)}
            if found["lag"] != lag:
                total, lag, moved_s = max(total, found["lag"]), found["lag"], time.monotonic()
            elif time.monotonic() - moved_s > patience_s:
                reasons = "; ".join([*(found["waiting"][:3] or [f"{counted(lag, 'offset')} missing"]), *warnings])
                raise CommandError(Exit.FAILED, f"no progress for {patience_s:g} s: {cell(reasons)}. See chronik mirror status, and try again")
            show(total - lag, total)


def verify(admin: Admin, name: str, typed: str) -> Answer:
    pattern = as_meant(typed)
    found = admin.post("/admin/mirrors/check", {"name": name, "topics": pattern}) if pattern else _status(admin, name)
    promoted, absent = set(found["promoted_topics"]), found.get("missing", [])
    names = {topic for topic in (*promoted, *(one["topic"] for one in found["topics"])) if selects(pattern, topic)}
    places = sorted((one["topic"], one["partition"]) for one in admin.get("/admin/cluster/partitions") if one["topic"] in names)
    if not places and absent in ([], [NOTHING_SELECTED]):
        raise CommandError(Exit.NOT_FOUND, f"mirror {name} has no such topic; see chronik mirror status {name}")
    rows = []
    with progress_bar("comparing", "partitions") as show:
        for topic, partition in places:
            row = _compare(admin, name, topic, partition)
            if row["missing"] and topic in promoted and not row["problem"]:
                row["problem"] = f"the source has {counted(row['missing'], 'offset')} more than the promoted topic"
            rows.append(row)
            show(len(rows), len(places))
    records, compacted, missing = (sum(row[key] for row in rows) for key in ("records", "compacted", "missing"))
    problems = [f"{row['topic']}-{row['partition']}: {row['problem']}" for row in rows if row["problem"]]
    lines = [f"equal: {counted(records, 'record')} in {counted(len(rows), 'partition')}"]
    lines += [f"on one side only, in compacted topics: {counted(compacted, 'record')}"] if compacted else []
    lines += [f"not copied: {counted(missing, 'offset')}"] if missing else []
    lines += _marked("warning", notes_on(pattern, names)) + _marked("problem", problems) + _marked("not complete", absent)
    equal = not (problems or absent)
    return Answer({"equal": equal, "missing": absent, "partitions": rows}, lines, Exit.OK if equal else Exit.FAILED)


def _compare(admin: Admin, name: str, topic: str, partition: int) -> dict[str, Any]:
    """Up to where both sides end now: under load they would never stop growing."""
    place = {"topic": topic, "partition": partition}
    row: dict[str, Any] = {**place, "records": 0, "compacted": 0, "missing": 0, "problem": ""}
    offset, end = 0, sys.maxsize
    while offset < end and not row["problem"]:
        part = admin.post("/admin/mirrors/verify", {"name": name, **place, "offset": offset})
        offset, end = part["next_offset"], min(end, part["end_offset"])
        row["records"] += part["records"]
        row["compacted"] += part["compacted"]
        row["missing"] = part["missing"]
        row["problem"] = f"not compared: {part['error']}" if part["error"] else part["difference"]
    return row
