"""Reads and changes the state of one schedule in its topic, for workers, the console and tests. Everything blocks, and raises ClientError."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta
from typing import NamedTuple

import msgspec

from chronik._clock import monotonic
from chronik._jobs.client.provisioning import request_topics, topic_key
from chronik._jobs.client.requests import Targets, ask, send_action
from chronik._jobs.queries import JobAction, JobQuery, JobState
from chronik._jobs.schedules import HEADER, Run, State, newest_state
from chronik._jobs.settings import SCHEDULE_PREFIX, TOPIC_GROUP
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import READ_COMMITTED
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import check_leader, ignoring
from chronik._kafka.client.producing.request import EncodedBatch, produce
from chronik._kafka.committed import committed_records, ignore_damage
from chronik._kafka.errors import ErrorCode
from chronik._kafka.pause import RETENTION_PAUSE
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.reader import Record
from chronik._kafka.security.rights import on_topic
from chronik._topics.schedules.states import CLOCK_SKEW_S
from chronik._topics.times import EPOCH

PREFIX = SCHEDULE_PREFIX
"""With a schedule's name, it is the name of its topic and of its group."""
KEY = b"run"
"""The group keeps the order of this key, so a dead letter that is resent overlaps no other run."""
TOPIC_SETTINGS = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": str(4 << 20), "segment.bytes": str(1 << 20)}
"""A limit of age would delete the state of a yearly schedule."""
SEARCHED_RECORDS = (1, 16, 10_000)
"""The steps of the search for the state. Each process can have left an invalid record after it."""
FIRST_LOOK_RECORDS = 4
TRIES = 3
"""A change without turns is tried so often, because a process can store a success at the same moment."""
_UNFINISHED = frozenset(JobState) - {JobState.DYING}


class Look(NamedTuple):
    """A schedule at one moment. `end`: the offset for its next state. `now_ms`: by the leader's clock. `is_busy`: its run is unfinished."""

    state: State | None
    topic_id: bytes
    end: int
    now_ms: int
    is_busy: bool
    leader: int
    due_ms: int = 0
    """Its unfinished run waits until this time. It is 0 for one that does not wait."""
    is_backoff: bool = False
    """The run waits because it has failed."""

    @property
    def now_s(self) -> int:
        return self.now_ms // 1000


class Survey(NamedTuple):
    """A survey has the little that shows whether the schedules of one leader have changed."""

    ends: dict[str, tuple[bytes | None, int]]
    """It has the id and the end of each topic that the node still leads."""
    now_ms: int
    """The leader's clock has shown this at the monotonic time `read_s`."""
    read_s: float

    def confirms(self, topic: str, look: Look) -> bool:
        """Whether the state is the same, and the clock was not set back to before the look."""
        return self.ends.get(topic) == (look.topic_id, look.end) and self.now_ms >= look.now_ms


def survey(client: Client, names: Collection[str], leader: int) -> Survey:
    """The number of its requests does not depend on that of the topics."""
    metadata = client.snapshot(names)
    led = [(topic, 0) for topic in names if metadata.leaders.get((topic, 0)) == leader]
    if not led:
        return Survey({}, 0, monotonic())
    ends = list_offsets(client, dict.fromkeys(led, LATEST), READ_COMMITTED)
    (topic, _), end = next(iter(ends.items()))
    now_ms = ask(client, topic, JobQuery(topic, 0, end, end + 1, _UNFINISHED)).wall_ms
    return Survey({topic: (metadata.topic_id(topic), end) for (topic, _), end in ends.items()}, now_ms, monotonic())


def first_looks(client: Client, names: Collection[str]) -> dict[str, Look]:
    """Look at many schedules, with a few requests for each leader. It leaves out those whose state is not among their last records.

    It does not ask for their runs, so each that has had one counts as busy.
    """
    looks = {}
    metadata = client.snapshot(names)
    for leader in set(metadata.leaders.values()):
        found = survey(client, [name for name in names if metadata.leaders.get((name, 0)) == leader], leader)
        ends = {name: (topic_id, end) for name, (topic_id, end) in found.ends.items() if topic_id is not None}
        states = _last_states(client, ends)
        for name, (topic_id, end) in ends.items():
            state = states.get(name)
            if state is not None or end == 0:
                is_busy = state is not None and state.run is not None
                looks[name] = Look(state, topic_id, end, found.now_ms, is_busy, leader)
    return looks


def _last_states(client: Client, ends: dict[str, tuple[bytes, int]]) -> dict[str, State | None]:
    """`ends` has the id and the end of each topic. They have one leader."""
    offsets = {(name, 0): max(end - FIRST_LOOK_RECORDS, 0) for name, (_, end) in ends.items() if end}
    if not offsets:
        return {}
    with Fetcher(client, topic_ids={name: topic_id for name, (topic_id, _) in ends.items()}) as fetcher:
        fetched = fetcher.fetch(offsets)
    states = {}
    for (name, number), found in fetched:
        _, end = ends[name]
        next_offset, records = committed_records(found, offsets[name, number], on_damage=ignore_damage)
        if next_offset == end and not found.error_code:
            states[name] = newest_state(list(records))
    return states


def create_topic(client: Client, *names: str) -> None:
    """It names its group, so that a run counts as unfinished before the group has begun to read."""
    request_topics(client, 1, {name: TOPIC_SETTINGS | {TOPIC_GROUP: name} for name in names})


def skip_runs_of_deleted_group(client: Client, topic: str) -> None:
    """Let a group that was deleted begin after its runs. Call it before a process joins or ticks.

    The deletion has taken the group's name out of the topic, so no job is left. The end is read first, so it precedes any new tick.
    """
    names_group = any((one.name, one.value) == (TOPIC_GROUP, topic) for one in client.cached(topic_key(topic)) or ())
    if names_group:
        return
    ends = list_offsets(client, {(topic, 0): LATEST})
    if ends[topic, 0] and not share_groups.has_jobs(client, topic):
        with ignoring(ErrorCode.NON_EMPTY_GROUP):  # another process has come first
            share_groups.reset(client, topic, ends)


class Store:
    """The topic of one schedule, for one thread."""

    def __init__(self, client: Client, topic: str) -> None:
        self._client = client
        self._topic = topic

    def look(self) -> Look:
        reader = Reader(self._client, self._topic, [0], ignore_damage)  # like any record that is no state
        end = reader.ends[0]
        state = _newest_state(reader)
        offset = end if state is None or state.run is None else state.run.offset
        answer = ask(self._client, self._topic, JobQuery(self._topic, 0, offset, offset + 1, _UNFINISHED))
        is_busy = offset < end and bool(answer.spans)
        due_ms = answer.spans[0].due_ms if is_busy else 0
        return Look(state, reader.topic_id, end, answer.wall_ms, is_busy, self._client.retry(self._leader), due_ms, answer.is_in_backoff)

    def end_wait(self, look: Look, run: Run) -> None:
        """Make a run due that waits for its next attempt."""
        send_action(self._client, self._topic, JobAction.RUN_NOW, [Targets(self._topic, look.topic_id, 0, [range(run.offset, run.offset + 1)])])

    def _leader(self) -> int:
        (leader,) = self._client.leaders([(self._topic, 0)])
        return leader

    def restored_s(self, look: Look) -> int:
        """Return when the topic, or its cluster, was restored from a backup, or 0. The state may lack ticks that have run until then.

        A pause of retention that ends in the future was set by an operator, and not by a restore.
        """
        pause = ""
        with ignoring(ErrorCode.TOPIC_AUTHORIZATION_FAILED):
            pause = next((row["value"] or "" for row in topics.settings(self._client, "topic", self._topic) if row["name"] == RETENTION_PAUSE), "")
        until_s = int(pause.partition("-")[2] or 0) // 1000
        return until_s if until_s <= look.now_s + CLOCK_SKEW_S else 0

    def maybe_change(self, look: Look, state: State) -> bool:
        """Returns False if another record has come first. The value is the argument of the run."""
        run = state.run if state.is_run else None
        value = None if run is None else EPOCH + timedelta(seconds=run.due_s)
        headers = [(HEADER, msgspec.json.encode(state))]
        record = Record(0, look.now_ms, None if run is None else KEY, msgspec.json.encode(value), headers)
        batch = EncodedBatch(look.topic_id, bytes(build_batch([record])))
        return self._client.retry(lambda: self._append(batch), repeatable=False) == state.offset

    def _append(self, batch: EncodedBatch) -> int:
        """Return its offset. It needs no idempotent producer, because a second copy of a record is invalid anyway."""
        tp = self._topic, 0
        result = produce(self._client, self._leader(), {tp: batch})[tp]
        needs = self._client.access.needs(on_topic(self._topic, "write"))
        check_leader(result.error_code, f"write records to {self._topic}", result.error_message, needs)
        return result.base_offset


def _newest_state(reader: Reader) -> State | None:
    for count in SEARCHED_RECORDS:
        state = newest_state([record for _, record in reader.last(count)])
        if state is not None:
            return state
    return None
