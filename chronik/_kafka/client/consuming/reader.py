"""Reads committed records, without a group."""

from __future__ import annotations

import heapq
import selectors
import time
from collections.abc import Iterator, Mapping

from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, leaders, list_offsets
from chronik._kafka.client.connection.client import TOPIC_NAMES_VERSION, Client
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.errors import RefusedError, check
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.committed import committed_records
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData
from chronik._kafka.records.reader import Record

READ_COMMITTED = 1

Found = tuple[int, Record]
"""A partition and one of its records."""


class Fetcher:
    """Fetches from partitions of any topics. `wait_ms`: how long a broker waits for new records. The sizes limit one response."""

    def __init__(self, client: Client, wait_ms: int = 500, partition_bytes: int = 1 << 20, response_bytes: int = 16 << 20) -> None:
        self._client = client
        self.throttled = False  # the last response
        self._wait_ms, self._partition_bytes, self._response_bytes = wait_ms, partition_bytes, response_bytes
        self._leaders: dict[int, list[TopicPartition]] = {}
        self._waiting: dict[int, tuple[Connection, int]] = {}
        """Connection and version of the request that each leader has, by node id."""

    def nearest(self, tp: TopicPartition, offset: int) -> int:
        """The existing offset nearest to one that was deleted, or lost by an unclean election."""
        self.reset()
        first, end = (list_offsets(self._client, {tp: which})[tp] for which in (EARLIEST, LATEST))
        return min(max(offset, first), end)

    def reset(self) -> None:
        """Give up the requests that are on their way, and look for the leaders again."""
        self._client.forget()
        self._waiting.clear()
        self._leaders.clear()

    def fetch(self, offsets: Mapping[TopicPartition, int]) -> list[tuple[TopicPartition, PartitionData]]:
        """Return the next responses, by partition; retries for the client's timeout. A partition may have the error OFFSET_OUT_OF_RANGE."""
        return self._client.retry(lambda: self._fetch(offsets))

    def _fetch(self, offsets: Mapping[TopicPartition, int]) -> list[tuple[TopicPartition, PartitionData]]:
        """Ask each leader that has no request, and return the next responses: there are some within `wait_ms`."""
        try:
            self._leaders = self._leaders or leaders(self._client, offsets)
            for node, tps in self._leaders.items():
                self._ask(node, {tp: offsets[tp] for tp in tps if tp in offsets})
            with selectors.DefaultSelector() as selector:
                for connection, _ in self._waiting.values():
                    selector.register(connection, selectors.EVENT_READ)
                ready = [key.fileobj for key, _ in selector.select(self._client.seconds)]
            found: list[tuple[TopicPartition, PartitionData]] = []
            for node, (connection, version) in list(self._waiting.items()):
                if connection in ready or not ready:  # without any response, `finish` reports the timeout
                    del self._waiting[node]
                    self._leaders[node].append(self._leaders[node].pop(0))  # the first partitions of a request may fill the response
                    answer = connection.finish(FetchResponse, version)
                    check(answer.error_code, "fetch records")
                    self.throttled = answer.throttle_time_ms > 0
                    found += (((topic.topic, one.partition_index), one) for topic in answer.responses for one in topic.partitions)
            for (topic, number), one in found:
                if one.error_code != ErrorCode.OFFSET_OUT_OF_RANGE:
                    check(one.error_code, f"records of {topic}-{number}")
        except Exception:
            self.reset()
            raise
        return found

    def _ask(self, node: int, offsets: Mapping[TopicPartition, int]) -> None:
        if node in self._waiting or not offsets:
            return
        topics: dict[str, FetchTopic] = {}
        for (topic, number), offset in offsets.items():
            asked = FetchPartition(partition=number, fetch_offset=offset, partition_max_bytes=self._partition_bytes)
            topics.setdefault(topic, FetchTopic(topic=topic)).partitions.append(asked)
        request = FetchRequest(
            max_wait_ms=self._wait_ms, min_bytes=1, max_bytes=self._response_bytes, isolation_level=READ_COMMITTED, topics=list(topics.values())
        )
        connection = self._client.broker(node)
        version = connection.version(request, TOPIC_NAMES_VERSION)
        connection.start(request, version)
        self._waiting[node] = connection, version


class Reader:
    """Reads some partitions of a topic, each from its own offset."""

    def __init__(self, client: Client, topic: str, partitions: list[int]) -> None:
        self._topic = topic
        self._patience_s = client.seconds
        self._fetcher = Fetcher(client)
        tps = [(topic, number) for number in partitions]
        self.first = {number: offset for (_, number), offset in list_offsets(client, dict.fromkeys(tps, EARLIEST)).items()}
        self.ends = {number: offset for (_, number), offset in list_offsets(client, dict.fromkeys(tps, LATEST), READ_COMMITTED).items()}
        """Ends of the partitions when the reader was made, without open transactions."""

    def read(self, offsets: Mapping[int, int], follow: bool) -> Iterator[list[Found]]:
        """Yield records in the order in which the brokers return them. Ends at `ends`; with `follow`, never.

        A broker answers without records while it waits for a slow disk or bucket. Without `follow`, that may last for the client's timeout.
        """
        offsets = {number: max(offset, self.first[number]) for number, offset in offsets.items()}
        progress_s = time.monotonic()
        while True:
            left = offsets if follow else {number: offset for number, offset in offsets.items() if offset < self.ends[number]}
            if not left:
                return
            before = sum(left.values())
            fetched = self._fetcher.fetch({(self._topic, number): offset for number, offset in left.items()})
            if not fetched and self._fetcher.throttled:
                progress_s = time.monotonic()
                continue
            for tp, found in fetched:
                number = tp[1]
                if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                    offsets[number] = self._fetcher.nearest(tp, offsets[number])
                    continue
                offsets[number], records = committed_records(found, offsets[number])
                wanted = [(number, record) for record in records if follow or record.offset < self.ends[number]]
                if wanted:
                    yield wanted
            if sum(offsets[number] for number in left) != before:
                progress_s = time.monotonic()
            elif not follow and time.monotonic() > progress_s + self._patience_s:
                tps = ", ".join(f"{self._topic}-{number} from offset {offset}" for number, offset in left.items())
                text = f"no broker has returned the records of {tps} for {self._patience_s:g} s; check the cluster's health, or raise the timeout"
                raise RefusedError(text, ErrorCode.REQUEST_TIMED_OUT)

    def last(self, count: int) -> list[Found]:
        """The newest `count` records of all partitions together. Each partition keeps its order; time decides between partitions."""
        window = max(1, count)
        while True:
            start = {number: max(self.first[number], end - window) for number, end in self.ends.items()}
            found: dict[int, list[Found]] = {number: [] for number in start}
            for records in self.read(start, follow=False):
                found[records[0][0]] += records
            if all(start[number] == self.first[number] or len(found[number]) >= count for number in start):
                newest = heapq.merge(*(one[::-1] for one in found.values()), key=lambda one: (one[1].timestamp, one[0]), reverse=True)
                return list(newest)[:count][::-1]
            window *= 4  # markers of transactions and compacted records use offsets, too
