"""Reads a topic as a member of a consumer group, for `chronik consume --group`."""

from __future__ import annotations

import time
from collections.abc import Generator, Mapping
from contextlib import closing

from chronik._kafka.client.administration.offsets import EARLIEST
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetch import READ_COMMITTED
from chronik._kafka.client.consuming.group_consumer import GroupConsumer
from chronik._kafka.client.consuming.reader import Found
from chronik._kafka.client.consuming.settings import ConsumerSettings
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.committed import DamagedBatchError, OnDamage
from chronik._kafka.errors import ErrorCode

POLL_S = 0.3
COMMIT_S = 1.0
RECORDS_MAX = 5_000
REBALANCE_S = 60
"""A group waits about this long for a member that has died."""


def read_in_group(
    client: Client, group: str, topic: str, ends: Mapping[int, int] | None, count: int | None, on_damage: OnDamage
) -> Generator[list[Found]]:
    """Yield records from the group's offsets on. They count as read when the caller asks for more, so an interrupted caller skips none.

    It stops after `count` records, or when the partitions of this member have reached `ends`.
    """
    settings = ConsumerSettings(group, reset=EARLIEST, isolation=READ_COMMITTED, auto_commit_s=COMMIT_S)
    with closing(GroupConsumer(client, settings)) as consumer:
        consumer.subscribe([topic])
        progress_s = time.monotonic()
        while count != 0:
            try:
                polled = consumer.peek(POLL_S, RECORDS_MAX if count is None else min(count, RECORDS_MAX))
            except DamagedBatchError as error:
                on_damage(error)
                consumer.seek({(topic, error.partition): error.offsets.stop})
                continue
            if polled:
                yield [(one.tp[1], one.record) for one in polled]
                consumer.advance(polled)
                progress_s = time.monotonic()
            if count is not None:
                count -= len(polled)
            if ends is not None and _has_reached(consumer, ends):
                return
            if ends is not None and time.monotonic() > progress_s + client.seconds + REBALANCE_S:
                text = f"group {group} has not got the records of {topic} in time; check the cluster's health and the group's members"
                raise RefusedError(text, ErrorCode.REQUEST_TIMED_OUT)


def _has_reached(consumer: GroupConsumer, ends: Mapping[int, int]) -> bool:
    positions = consumer.positions()
    return positions is not None and all(offset >= ends.get(number, 0) for (_, number), offset in positions.items())
