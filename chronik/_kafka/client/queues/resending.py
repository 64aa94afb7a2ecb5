"""Sends the dead letters of a share group back to where they came from.

A consumer group stores how far that has come. After an interruption a letter can be sent twice, but none is left out.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field

from chronik._kafka.client.administration import groups, share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import TOO_LARGE, RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.dead_letters import Origin, origin_of, resent
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.compression import Codec
from chronik._kafka.records.reader import Record

PROGRESS_SUFFIX = ".resent"
CODECS = (Codec.NONE, Codec.GZIP, Codec.ZSTD)
"""A job may fit into its topic only when it is compressed. Every client can read gzip, so it comes before zstd."""


@dataclass
class Resent:
    """`missing`: letters without a copy whose record is deleted, and those from a partition that the group does not read."""

    count: int = 0
    missing: list[Origin] = field(default_factory=list)


def resend(client: Client, group: str, topic: str, dry_run: bool) -> Resent:
    """Send the letters that are in `topic` now and were not sent before."""
    with ExitStack() as stack:
        producers = [stack.enter_context(Producer(client, codec)) for codec in CODECS]
        return _resend(client, producers, group, topic, dry_run)


def _resend(client: Client, producers: Sequence[Producer], group: str, topic: str, dry_run: bool) -> Resent:
    result, tps = Resent(), share_groups.positions(client, group)
    if not tps:
        raise RefusedError(f"dead letters of group {group}", ErrorCode.GROUP_ID_NOT_FOUND, "it reads no topic; start one of its consumers first")
    for number, end_offset, letters in _unsent(client, group, topic):
        by_partition: dict[TopicPartition, list[tuple[Origin, Record]]] = {}
        for letter in letters:
            if (origin := origin_of(letter)) is not None and origin.group == group:
                by_partition.setdefault((origin.topic, origin.partition), []).append((origin, letter))
        for tp, own in by_partition.items():
            jobs = _jobs(client, tp, own) if tp in tps else {}
            result.missing += [origin for origin, _ in own if origin.offset not in jobs]
            result.count += len(jobs)
            if jobs and not dry_run:
                now_ms = round(1000 * time.time())
                _write(producers, tp, [resent(job, group)._replace(timestamp=now_ms) for job in jobs.values()])
        if not dry_run:
            groups.commit(client, group + PROGRESS_SUFFIX, {(topic, number): end_offset})
    return result


def _write(producers: Sequence[Producer], tp: TopicPartition, jobs: list[Record]) -> None:
    for producer in producers:
        delivery = producer.send(tp[0], jobs, [tp[1]] * len(jobs))
        try:
            delivery.result()
            return
        except RefusedError as error:
            if error.code not in TOO_LARGE or producer is producers[-1]:
                raise
        jobs = jobs[sum(one.records for one in delivery.written) :]


def _unsent(client: Client, group: str, topic: str) -> Iterator[tuple[int, int, list[Record]]]:
    """Yield a partition, the offset after some of its records, and these records."""
    numbers = [one.partition_index for one in client.topic(topic).partitions]
    done = groups.committed(client, group + PROGRESS_SUFFIX, [(topic, number) for number in numbers])
    reader = Reader(client, topic, numbers)
    for number in numbers:
        for found in reader.read({number: done.get((topic, number), 0)}, follow=False):
            yield number, found[-1][1].offset + 1, [record for _, record in found]


def _jobs(client: Client, tp: TopicPartition, letters: Sequence[tuple[Origin, Record]]) -> dict[int, Record]:
    """The records of the letters, by their offset. Where a letter has no copy, the record is read from its partition."""
    jobs = {origin.offset: letter for origin, letter in letters if letter.key is not None or letter.value is not None}
    wanted = {origin.offset for origin, _ in letters} - jobs.keys()
    if wanted:
        reader, reached = Reader(client, tp[0], [tp[1]]), -1
        for offset in sorted(wanted):
            if offset > reached and (found := next(reader.read({tp[1]: offset}, follow=False), None)):
                jobs |= {record.offset: record for _, record in found if record.offset in wanted}
                reached = found[-1][1].offset
    return jobs
