"""Reads and changes the state of one schedule in its topic, for workers, the console and tests. Everything blocks, and raises ClientError."""

from __future__ import annotations

from datetime import timedelta
from typing import NamedTuple, Self

import msgspec

from chronik._jobs.client.provisioning import request_topic
from chronik._jobs.client.requests import ask
from chronik._jobs.queries import JobQuery, JobState
from chronik._jobs.settings import RETENTION_PAUSE, SCHEDULE_PREFIX
from chronik._kafka.client.administration import share_groups, topics
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import ignoring
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from chronik._topics.schedules.states import HEADER, State, state_of
from chronik._topics.times import EPOCH

PREFIX = SCHEDULE_PREFIX
"""With a schedule's name, it is the name of its topic and of its group."""
KEY = b"run"
"""The group keeps the order of this key, so a dead letter that is resent overlaps no other run."""
TOPIC_SETTINGS = {"cleanup.policy": "delete", "retention.ms": "-1", "retention.bytes": str(4 << 20), "segment.bytes": str(1 << 20)}
"""A limit of age would delete the state of a yearly schedule."""
SEARCHED_RECORDS = (1, 16, 10_000)
"""The steps of the search for the state. Each process can have left an invalid record after it."""
CLOCK_SKEW_MS = 60_000
"""A pause of retention that ends further ahead was set by an operator, and not by a restore."""
_UNFINISHED = frozenset(JobState) - {JobState.DYING}


class Look(NamedTuple):
    """A schedule at one moment. `end`: the offset for its next state. `now_ms`: by the leader's clock. `is_busy`: its run is unfinished."""

    state: State | None
    topic_id: bytes
    end: int
    now_ms: int
    is_busy: bool

    @property
    def now_s(self) -> int:
        return self.now_ms // 1000


def create_topic(client: Client, name: str) -> None:
    """It names its group, so that a run counts as unfinished before the group has begun to read."""
    request_topic(client, name, 1, TOPIC_SETTINGS | {"share.group.id": name})


def skip_runs_of_deleted_group(client: Client, topic: str) -> None:
    """Let a group that was deleted begin after its runs. Call it before a process joins or ticks.

    The deletion has taken the group's name out of the topic, so no job is left. The end is read first, so it precedes any new tick.
    """
    ends = list_offsets(client, {(topic, 0): LATEST})
    if ends[topic, 0] and not share_groups.has_jobs(client, topic):
        with ignoring(ErrorCode.NON_EMPTY_GROUP):  # another process has come first
            share_groups.reset(client, topic, ends)


class Store:
    """The topic of one schedule, for one thread. A context manager."""

    def __init__(self, client: Client, topic: str) -> None:
        self._client = client
        self._topic = topic
        self._producer = Producer(client, is_idempotent=False)  # a second copy of a record is invalid anyway
        self._restored: tuple[bytes, int] | None = None
        """It has the id of the topic, and the result of `restored_s`."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._producer.close()

    def look(self) -> Look:
        reader = Reader(self._client, self._topic, [0])
        end = reader.ends[0]
        state = _newest_state(reader)
        offset = end if state is None or state.run is None else state.run.offset
        answer = ask(self._client, self._topic, JobQuery(self._topic, 0, offset, offset + 1, _UNFINISHED))
        return Look(state, reader.topic_id, end, answer.wall_ms, is_busy=offset < end and bool(answer.spans))

    def restored_s(self, look: Look) -> int:
        """Return when the topic, or its cluster, was restored from a backup, or 0. The state may lack ticks that have run until then."""
        if self._restored is None or self._restored[0] != look.topic_id:
            pause = ""
            with ignoring(ErrorCode.TOPIC_AUTHORIZATION_FAILED):
                pause = next(
                    (row["value"] or "" for row in topics.settings(self._client, "topic", self._topic) if row["name"] == RETENTION_PAUSE), ""
                )
            until_ms = int(pause.partition("-")[2] or 0)
            self._restored = look.topic_id, until_ms // 1000 if until_ms <= look.now_ms + CLOCK_SKEW_MS else 0
        return self._restored[1]

    def maybe_change(self, look: Look, state: State) -> bool:
        """Returns False if another record has come first. The value is the argument of the run."""
        run = state.run if state.is_run else None
        value = None if run is None else EPOCH + timedelta(seconds=run.due_s)
        headers = [(HEADER, msgspec.json.encode(state))]
        record = Record(0, look.now_ms, None if run is None else KEY, msgspec.json.encode(value), headers)
        (written,) = self._producer.write(self._topic, [record], [0])
        return written.first_offset == state.offset


def _newest_state(reader: Reader) -> State | None:
    for count in SEARCHED_RECORDS:
        records = [record for _, record in reader.last(count)]
        for record in reversed(records):
            state = state_of(record)
            if state is not None and state.offset == record.offset:
                return state
    return None
