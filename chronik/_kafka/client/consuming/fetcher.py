"""Fetches from the leaders of any partitions at the same time, on the caller's thread."""

from __future__ import annotations

import selectors
from collections import Counter
from collections.abc import Mapping
from math import ceil
from typing import Self

from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.connection.connection import WATCH_S
from chronik._kafka.client.consuming.fetch import Fetch, FetchOptions, FetchPosition
from chronik._kafka.client.errors import TopicReplacedError, check_leader
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import PartitionData
from chronik._kafka.security.rights import on_topic

DEFAULTS = FetchOptions()


class Fetcher:
    """Fetches from several leaders at once, with one request in flight for each.

    A context manager. The caller owns the offsets, and may change them and use the client between two calls.

    `topic_ids`: the topics that the offsets belong to. Any other gets the id that it has at its first fetch.
    """

    def __init__(self, client: Client, options: FetchOptions = DEFAULTS, topic_ids: Mapping[str, bytes] | None = None) -> None:
        self.throttled = False
        """Whether a quota has delayed the last response."""
        self._client = client
        self._options = options
        self._topic_ids = dict(topic_ids or {})
        self._in_flight: dict[int, Fetch] = {}
        self._turns: Counter[int] = Counter()

    def fetch(self, offsets: Mapping[TopicPartition, int]) -> list[tuple[TopicPartition, PartitionData]]:
        """Return the next responses, by partition; retries for the client's timeout. A partition may have the error OFFSET_OUT_OF_RANGE.

        Raises TopicReplacedError if a topic was deleted and created again.
        """
        return self._client.retry(lambda: self._attempt(offsets))

    def nearest(self, tp: TopicPartition, offset: int) -> int:
        """The existing offset nearest to one that was deleted, or lost by an unclean election."""
        first, end = (list_offsets(self._client, {tp: which})[tp] for which in (EARLIEST, LATEST))
        return min(max(offset, first), end)

    def close(self) -> None:
        """Give up the requests that are on their way."""
        for fetch in self._in_flight.values():
            fetch.connection.close()
        self._in_flight.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _attempt(self, offsets: Mapping[TopicPartition, int]) -> list[tuple[TopicPartition, PartitionData]]:
        try:
            self._start(offsets)
            found: dict[TopicPartition, PartitionData] = {}  # an earlier and the present leader may both answer for a partition
            for node in self._wait():
                found |= self._finish(self._in_flight.pop(node), offsets)
            return list(found.items())
        except BaseException:
            self.close()
            raise

    def _start(self, offsets: Mapping[TopicPartition, int]) -> None:
        """Ask each leader that has no request."""
        topics = self._client.cached_topics(offsets)
        for name, topic in topics.items():
            if self._topic_ids.setdefault(name, topic.topic_id) != topic.topic_id:
                raise TopicReplacedError(f"topic {name}", ErrorCode.UNKNOWN_TOPIC_ID, "it was deleted and created again while it was read")
        led: dict[int, list[TopicPartition]] = {}
        for name, number in sorted(offsets):
            led.setdefault(topics[name].leader(number), []).append((name, number))
        for node in led.keys() - self._in_flight.keys():
            first = self._turns[node] % len(led[node])  # the first partitions may fill the response, so they take turns
            self._turns[node] += 1
            positions = {tp: FetchPosition(self._topic_ids[tp[0]], offsets[tp]) for tp in led[node][first:] + led[node][:first]}
            self._in_flight[node] = Fetch(self._client.broker(node, positions), positions, self._options)

    def _wait(self) -> list[int]:
        """The nodes whose responses have arrived. After the timeout it returns all, and `finish` reports the silence."""
        if len(self._in_flight) <= 1:
            return list(self._in_flight)
        with selectors.DefaultSelector() as selector:
            for node, fetch in self._in_flight.items():
                selector.register(fetch.connection, selectors.EVENT_READ, node)
            for _ in range(ceil(self._client.seconds / WATCH_S)):
                arrived = [key.data for key, _ in selector.select(WATCH_S)]
                for node in self._in_flight.keys() - arrived:
                    self._in_flight[node].connection.watch()
                if arrived:
                    return arrived
        return list(self._in_flight)

    def _finish(self, fetch: Fetch, offsets: Mapping[TopicPartition, int]) -> list[tuple[TopicPartition, PartitionData]]:
        """Leaves out the partitions that the caller has moved since the request."""
        result = fetch.finish()
        self.throttled = result.throttle_ms > 0
        wanted = [(tp, found) for tp, found in result.partitions if offsets.get(tp) == fetch.positions[tp].offset]
        for (name, number), found in wanted:
            if found.error_code != ErrorCode.OFFSET_OUT_OF_RANGE:
                check_leader(found.error_code, f"records of {name}-{number}", needs=fetch.connection.access.needs(on_topic(name, "read")))
        return wanted
