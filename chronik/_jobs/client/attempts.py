"""Finds out how many attempts a job gets. Only its workers know that, so a handler has the number in its member's name."""

from __future__ import annotations

import re
from collections import defaultdict
from functools import cached_property
from typing import Any

from chronik._jobs.client.group_setup import DELIVERY_LIMIT, GroupSetup
from chronik._jobs.queries import FAILURES_HEADER
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import DENIED, ignoring
from chronik._kafka.records.reader import Record

_MARK = re.compile(r"/([0-9]{1,4})(?:[~@][^:]*)?:[^:]*$")


def attempts_mark(attempts: int | None) -> str:
    """Return the text that follows a handler's name in that of its member."""
    return "" if attempts is None else f"/{attempts}"


class AttemptLimits:
    """Knows the limit of each topic whose members all have the same. Raises ClientError."""

    def __init__(self, client: Client, group: str, members: list[dict[str, Any]]) -> None:
        self._client = client
        self._group = group
        self._limits: defaultdict[str, set[int | None]] = defaultdict(set)
        for member in members:
            for place in member["assignment"]:
                self._limits[place["topic"]].add(self._limit_of(member["member"]))

    def of(self, topic: str, record: Record, attempt: int) -> int | None:
        """Return the limit for a job, unless the job has had another. A framework that sends a failed job again counts by itself."""
        limits = self._limits[topic]
        limit = next(iter(limits)) if len(limits) == 1 else None
        fits = limit is not None and 0 < attempt <= limit and FAILURES_HEADER not in dict(record.headers)
        return limit if fits else None

    def _limit_of(self, member: str) -> int | None:
        is_kafka_client = ":" not in member
        if is_kafka_client:
            return self._deliveries_max
        found = _MARK.search(member)
        return int(found[1]) if found else None

    @cached_property
    def _deliveries_max(self) -> int | None:
        with ignoring(*DENIED):
            return int(GroupSetup(self._client, self._group).value(DELIVERY_LIMIT))
        return None
