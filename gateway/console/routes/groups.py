"""Groups of every kind. Lists use the lag that the coordinators watch anyway, so that they cost no request per group."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from fastapi import APIRouter, Query, Response
from pydantic import BaseModel

from broker.coordinator.groups.lag import LagStatus
from chronik._jobs.client.idle_limits import idle_limits
from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.pausing import paused_topics
from chronik._jobs.client.provisioning import DEAD_LETTER_TOPIC
from chronik._jobs.client.record_states import state_in
from chronik._jobs.client.resets import plan_reset, replays
from chronik._jobs.client.unfinished import Place, Selection
from chronik._jobs.obstacles import Obstacle
from chronik._jobs.settings import ALL_TOPICS
from chronik._kafka.client.administration import groups, share_groups, topics
from chronik._kafka.client.errors import DENIED, ClientError, ignoring
from chronik._kafka.security.acls import Resource
from gateway.console.routes.schedules import is_stopped_schedule
from gateway.console.visit import Changing, Int, Long, Name, Reading, Visit, answer
from gateway.node import ITSELF

routes = APIRouter()
LOOKUPS_MAX = 200
BEHIND_MS = 60_000
ROUTINE_FAILURES = 5
ROUTINE_SHARE = 0.05
"""Among successes, so many failed attempts in a minute are routine. So is this share of all attempts."""
ACTIVITY_COUNTS = ("unfinished", "running", "retrying", "dying", "failed_attempts")
Way = Literal["earliest", "latest", "time", "offset", "by"]
Signed = Annotated[int, Query(gt=-1 << 63, lt=1 << 63)]


class Group(BaseModel):
    group: Name


class Move(BaseModel):
    topic: Name
    partition: Int
    new_offset: Long


class Reset(Group):
    moves: list[Move]
    keeps_unfinished: bool = False


def _watched(visit: Visit, **wanted: str | None) -> dict[str, Any]:
    return {one["group"]: one for found in visit.ask_all("lags", **wanted).values() for one in found}


def _total(parts: list[dict[str, Any]]) -> dict[str, Any]:
    status = max((one["status"] for one in parts), key=lambda name: LagStatus[name.upper()])
    lag, lag_ms = sum(one["lag"] for one in parts), max(one["lag_ms"] or 0 for one in parts)
    return {"status": status, "lag": lag, "lag_ms": (lag_ms or None) if lag else 0}


def queue_status(status: str, lag_ms: int | None, open_letters: int = 0, retrying: int = 0) -> str:
    """The status that the console shows for a share group, or for some of its partitions.

    A coordinator says "ok" as long as some jobs succeed, also with a backlog, and during the first seconds in which all fail.
    """
    if open_letters and status in ("ok", "warning"):
        return "failing"
    if status != "ok":
        return status
    if (lag_ms or 0) >= BEHIND_MS:
        return "behind"
    return "retrying" if retrying else "ok"


def _activity(watched: dict[str, Any], visible_topics: set[str]) -> dict[str, int]:
    """Add up the counts of a queue's visible topics. The recent results are those of the whole group, like its chart.

    The result is empty if the coordinator's release reports no activity.
    """
    activity = watched.get("activity")
    if activity is None:
        return {}
    shown = [counts for topic, counts in activity["topics"].items() if topic in visible_topics]
    totals = {name: sum(counts[name] for counts in shown) for name in ACTIVITY_COUNTS}
    return totals | {"recent_done": activity["recent_done"], "recent_failed": activity["recent_failed"]}


def fails_now(watched: dict[str, Any], counts: dict[str, int]) -> bool:
    """Return whether a queue's failures are more than the routine retries of a correct program. `counts` is the result of `_activity`."""
    if counts["dying"]:
        return True
    failed = counts["recent_failed"]
    if not (failed or counts["retrying"]):
        return False
    nothing_succeeds = watched["activity"]["has_only_failures"] or not counts["recent_done"]
    a_part_always_fails = bool(watched["failing_topics"] or watched["failing_tasks"])
    fails_often = failed > max(ROUTINE_FAILURES, ROUTINE_SHARE * (failed + counts["recent_done"]))
    return nothing_succeeds or a_part_always_fails or fails_often


@routes.get("/groups")
def list_groups(visit: Reading, topic: Name | None = None) -> Response:
    """With `topic`, only the groups that read it, and their lag there."""
    if topic:
        visit.client.topic(topic)  # needs the right to describe it
    (rows, silent), watched = groups.all_groups(visit.client), _watched(visit, topic=topic)
    visible = visit.visible(Resource.GROUP, list(watched))
    queue_topics = {name for group in visible for name in watched[group].get("activity", {}).get("topics", ())}
    counted_topics = {topic} if topic else visit.visible(Resource.TOPIC, list(queue_topics))
    for row in rows:
        if row["group"] in visible:
            lag = watched[row["group"]]
            row.update(_total(lag["partitions"] or [lag]), open_letters=lag.get("open_letters", 0))
            if row["type"] == "share":
                activity = _activity(lag, counted_topics)
                row["activity"] = activity or None
                row["fails_now"] = bool(activity) and fails_now(lag, activity)
                row["status"] = queue_status(row["status"], row["lag_ms"], row["open_letters"], activity.get("retrying", 0))
                row["problems"] = [one["reason"] for one in _visible_problems(visit, lag) if one.get("topic")]
        if is_stopped_schedule(row):
            row["status"] = "stopped"
    return answer({"groups": [row for row in rows if "lag" in row or not topic], "silent": silent})


@routes.get("/group")
def describe(visit: Reading, group: Name) -> Response:
    found = groups.describe(visit.client, group)
    watched = _watched(visit, group=group).get(group, {})
    found["status"] = watched.get("status")
    if watched and found["type"] == "share":
        activity = _activity(watched, {row["topic"] for row in found["partitions"]})
        found["status"] = queue_status(watched["status"], watched["lag_ms"], watched.get("open_letters", 0), activity.get("retrying", 0))
    if is_stopped_schedule(found):
        found["status"] = "stopped"
    _add_times(visit, watched, found["partitions"])
    found["lag_ms"] = max((row["lag_ms"] for row in found["partitions"] if row["lag_ms"] is not None), default=None)
    found["queue"] = _queue(visit, found, watched) if found["type"] == "share" else None
    return answer(found | {"may": visit.rights(Resource.GROUP, group)})


def _add_times(visit: Visit, watched: dict[str, Any], rows: list[dict[str, Any]]) -> None:
    """The age of the oldest unread record of each partition. It is looked up where the coordinator does not know it."""
    known = {(one["topic"], one["partition"]): one for one in watched.get("partitions", ())}
    for row in rows:
        one = known.get((row["topic"], row["partition"]), {})
        row["lag_ms"] = 0 if row["lag"] == 0 else one.get("lag_ms") or None
        if one.get("jobs"):  # the oldest record of a queue may be delayed on purpose
            status = queue_status(one["status"], one["lag_ms"], retrying=one["jobs"].get("retrying", 0))
            row |= {"jobs": one["jobs"], "lag_ms": one["lag_ms"], "status": status}
    unknown = [row for row in rows if row["lag"] and row["lag_ms"] is None and row["offset"] is not None][:LOOKUPS_MAX]
    ages_ms = visit.node.ask("ages", records=[(row["topic"], row["partition"], row["offset"]) for row in unknown])
    for row, age_ms in zip(unknown, ages_ms, strict=True):
        row["lag_ms"] = age_ms


def _queue(visit: Visit, found: dict[str, Any], watched: dict[str, Any]) -> dict[str, Any]:
    """Whoever may describe the group learns two of its settings, but no name of a topic that is hidden from them."""
    group = found["group"]
    with visit.node.client(ITSELF) as client:
        letter_topic = next(row["value"] for row in topics.settings(client, "group", group) if row["name"] == DEAD_LETTER_TOPIC)
        paused = paused_topics(client, group)
    visible = {ALL_TOPICS, *(row["topic"] for row in found["partitions"])}
    waiting = [one for one in watched.get("waiting", ()) if one["topic"] in visible and one["reason"] != Obstacle.PAUSED]
    queue = {
        "letter_topic": letter_topic,
        "paused_topics": [name for name in paused if name in visible],
        "waiting": waiting,
        "problems": _visible_problems(visit, watched),
        "idle_limits": _idle_limits(visit, found),
        "history": watched.get("history", ()),
    }
    try:
        return queue | {"summary": JobListing(visit.client, group, Selection()).summary()}
    except ClientError as error:  # for example, before an upgrade is finalized
        return queue | {"problem": str(error)}


def _visible_problems(visit: Visit, watched: dict[str, Any]) -> list[dict[str, Any]]:
    """A problem without a topic may name any topic of the group."""
    of_group = {one["topic"] for one in watched.get("partitions", ())}
    shown = []
    for problem in watched.get("problems", ()):
        named = {problem["topic"]} if problem.get("topic") else of_group
        if visit.visible(Resource.TOPIC, list(named)) == named:
            shown.append(problem)
    return shown


def _idle_limits(visit: Visit, group: dict[str, Any]) -> list[str]:
    """Limits name topics, so only a user who may see the group's settings gets them."""
    try:
        with ignoring(*DENIED):
            return idle_limits(visit.client, group)
    except ClientError as error:
        return [f"The group's limits are unknown: {error}"]
    return []


@routes.get("/groups/of-record")
def record_states(visit: Reading, topic: Name, partition: Int, offset: Long, group: Name = "") -> Response:
    """With `group`, that one comes first, also if its coordinator has not looked at it yet."""
    visit.client.topic(topic)  # needs the right to describe it
    readers = visit.visible(Resource.GROUP, list(_watched(visit, topic=topic)))
    names = ([group] if group else []) + sorted(readers - {group})
    consumers = {row["group"] for row in groups.all_groups(visit.client)[0] if row["type"] != "share"} if names else set()
    place = Place(topic, partition, offset)
    return answer([{"group": name, **state_in(visit.client, name, name not in consumers, place)} for name in names])


@routes.get("/group/reset")
def preview_reset(
    visit: Reading, group: Name, way: Way, topic: Name = "", partition: Int | None = None, value: Signed = 0, keep_unfinished: bool | None = None
) -> Response:
    """The rows of a share group also count its jobs. `keep_unfinished` is the flag of `chronik group reset`."""
    described = groups.describe(visit.client, group)
    rows = described["partitions"]
    current = {(row["topic"], row["partition"]): row["offset"] for row in rows if topic in ("", row["topic"]) and row["offset"] is not None}
    if way != "by":  # a partition that stays without an offset would start where auto.offset.reset says
        for name in {topic} if topic else {row["topic"] for row in rows}:
            for one in visit.client.topic(name).partitions:
                current.setdefault((name, one.partition_index), None)
    current = {place: offset for place, offset in current.items() if partition in (None, place[1])}
    new = groups.new_offsets(visit.client, current, way, value if way == "by" else max(0, value))
    moves = {place: {"topic": place[0], "partition": place[1], "offset": current[place], "new_offset": new[place]} for place in sorted(new)}
    if described["type"] != "share":
        return answer(list(moves.values()))
    plan = plan_reset(visit.client, group, new, replays(way, value) if keep_unfinished is None else keep_unfinished)
    return answer([move | plan.counts(place) | {"keeps_unfinished": plan.keeps_unfinished} for place, move in moves.items()])


@routes.post("/group/reset")
def reset(visit: Changing, body: Reset) -> None:
    offsets = {(move.topic, move.partition): move.new_offset for move in body.moves}
    if body.keeps_unfinished:
        share_groups.reset(visit.client, body.group, offsets, keeps_unfinished=True)
    else:
        groups.commit(visit.client, body.group, offsets)


@routes.post("/group/delete")
def delete(visit: Changing, body: Group) -> None:
    groups.delete(visit.client, body.group)
