"""The work of `chronik group reset`."""

from __future__ import annotations

from typing import Any, NamedTuple

from chronik._jobs.client.resets import CANNOT_KEEP, ResetPlan, plan_reset, replays
from chronik._kafka.client.administration import groups, share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from cli.ctl.command import Answer, CommandError, Exit, Session, usage
from cli.ctl.consequences import confirm_consequences
from cli.ctl.output import counted, table
from cli.ctl.times import local_now, parse_time

COLUMNS = {"topic": "TOPIC", "partition": "PARTITION", "offset": "OFFSET", "new_offset": "NEW OFFSET"}
OF_CONSUMERS = COLUMNS | {"change": "CHANGE"}
OF_QUEUES = COLUMNS | {"repeated_jobs": "REPEATS", "kept_jobs": "KEEPS", "dropped_jobs": "DROPS"}

Offsets = dict[TopicPartition, int | None]


class ResetRequest(NamedTuple):
    """The arguments of the command. `way` and `value` are those of `groups.new_offsets`, but a time is still text."""

    group: str
    topics: list[str]
    way: str
    value: Any
    keep_unfinished: bool | None
    dry_run: bool
    yes: bool


def reset_group(session: Session, request: ResetRequest) -> Answer:
    name = request.group
    with session.kafka() as client:
        described = _describe(client, request)
        current = _current(client, request, described["partitions"])
        if described["state"] not in ("Empty", "Dead") and not request.dry_run:
            raise CommandError(
                Exit.FAILED, f"group {name} is in use ({described['state']}), and would commit its own offsets; stop its consumers first"
            )
        new = _new_offsets(client, current, request)
        if described["type"] == "share":
            return _reset_queue(session, client, request, current, new)
        if request.keep_unfinished is not None:
            raise usage(f"group {name} is no share group, so it has no unfinished jobs; leave out --keep-unfinished and --drop-unfinished")
        if not request.dry_run:
            groups.commit(client, name, new)
    rows = _rows(current, new)
    return Answer({"group": name, "dry_run": request.dry_run, "partitions": rows}, [*table(rows, OF_CONSUMERS), "", _result(request, len(rows))])


def _reset_queue(session: Session, client: Client, request: ResetRequest, current: Offsets, new: dict[TopicPartition, int]) -> Answer:
    name = request.group
    is_replay = replays(request.way, request.value) if request.keep_unfinished is None else request.keep_unfinished
    plan = plan_reset(client, name, new, is_replay)
    counts = plan.counts()
    if request.keep_unfinished and counts["dropped_jobs"]:
        raise CommandError(Exit.FAILED, f"nothing was changed: {CANNOT_KEEP}, and for a user who may read the topics")
    if not request.dry_run:
        confirm_consequences(session, _consequences(plan), f"Reset group {name}?", request.yes, always_asks=False)
        share_groups.reset(client, name, new, plan.keeps_unfinished)
    rows = [row | plan.counts((row["topic"], row["partition"])) for row in _rows(current, new)]
    lines = [*table(rows, OF_QUEUES), "", *_job_lines(plan), *(plan.loss_lines() if request.dry_run else ()), _result(request, len(rows))]
    return Answer({"group": name, "dry_run": request.dry_run, "partitions": rows, **counts, "exact": plan.is_exact}, lines)


def _consequences(plan: ResetPlan) -> list[str]:
    """A replay is meant to repeat jobs. A skip does so, too, if finished jobs lie after its new offsets."""
    return plan.loss_lines() + ([] if plan.is_replay else _repeat_lines(plan))


def _repeat_lines(plan: ResetPlan) -> list[str]:
    repeated = plan.counts()["repeated_jobs"]
    return [f"this repeats {'' if plan.is_exact else 'up to '}{counted(repeated, 'finished job')}"] if repeated else []


def _job_lines(plan: ResetPlan) -> list[str]:
    counts = plan.counts()
    lines = _repeat_lines(plan)
    if counts["kept_jobs"]:
        lines.append(f"this keeps {counted(counts['kept_jobs'], 'unfinished job')} before the new offsets; --drop-unfinished cancels them")
    return lines


def _result(request: ResetRequest, offsets: int) -> str:
    return "dry run: nothing was changed" if request.dry_run else f"changed {counted(offsets, 'offset')} of group {request.group}"


def _rows(current: Offsets, new: dict[TopicPartition, int]) -> list[dict[str, Any]]:
    return [
        {"topic": place[0], "partition": place[1], "offset": current[place], "new_offset": offset, "change": offset - (current[place] or 0)}
        for place, offset in sorted(new.items())
    ]


def _describe(client: Client, request: ResetRequest) -> dict[str, Any]:
    try:
        return groups.describe(client, request.group)
    except RefusedError as error:
        if not request.topics or error.code != ErrorCode.GROUP_ID_NOT_FOUND:
            raise
        return {"state": "Dead", "type": "classic", "partitions": []}  # a new group may get offsets before its first consumer


def _current(client: Client, request: ResetRequest, partitions: list[dict[str, Any]]) -> Offsets:
    """Return the committed offsets of the chosen partitions."""
    offsets = {(row["topic"], row["partition"]): row["offset"] for row in partitions}
    if not request.topics:
        if not offsets:
            raise CommandError(Exit.NOT_FOUND, f"group {request.group} has no committed offsets; choose a topic with --topic")
        return offsets
    chosen: Offsets = {}
    for text in request.topics:
        topic, colon, numbers = text.partition(":")
        if colon and not all(number.isdigit() for number in numbers.split(",")):
            raise usage(f"--topic '{text}': write the partitions as in orders:0,2")
        existing = [one.partition_index for one in client.topic(topic).partitions]
        for number in map(int, numbers.split(",")) if colon else existing:
            chosen[topic, number] = offsets.get((topic, number))
    return chosen


def _new_offsets(client: Client, current: Offsets, request: ResetRequest) -> dict[TopicPartition, int]:
    number = parse_time(request.value, local_now()) if request.way == "time" else request.value
    try:
        return groups.new_offsets(client, current, request.way, number)
    except groups.NoOffsetError as error:
        raise usage(f"{error}; use --to-earliest or --to-latest") from error
