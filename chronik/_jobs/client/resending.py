"""Writes the jobs of dead letters back to where they came from. Everything here raises ClientError."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field
from itertools import groupby
from typing import NamedTuple, Self

from chronik._jobs.client.provisioning import find_topic
from chronik._jobs.client.replaced import Search, search_newer
from chronik._jobs.client.requests import ask
from chronik._jobs.dead_letters import PROGRESS_SUFFIX, Origin, has_content, is_job_of, origin_of, resent, with_deduplication_id, with_original_offset
from chronik._jobs.delays import DELIVER_AT, due_by
from chronik._jobs.queries import JobQuery
from chronik._jobs.record_ids import identified
from chronik._kafka.client.administration import groups, share_groups
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import TOO_LARGE, RefusedError
from chronik._kafka.client.partitions import TopicPartition
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.committed import ignore_damage
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.compression import Codec
from chronik._kafka.records.reader import Record

CODECS = (Codec.NONE, Codec.GZIP, Codec.ZSTD)
"""A job may fit into its topic only when it is compressed. Every client can read gzip, so it comes before zstd."""


@dataclass
class Resent:
    """It collects the result of a resend."""

    count: int = 0
    missing: list[Origin] = field(default_factory=list)
    """These letters were left out: their job's record is deleted, damaged or moved, or the group does not read its partition."""
    replaced: int = 0
    """So many letters were closed without a copy, because their keys have newer values under `latest`."""
    unsure: list[Origin] = field(default_factory=list)
    """These letters were left out, because a newer value of their key may have been deleted."""
    last_place: tuple[str, int, int] | None = None
    """The last copy has this topic, partition and offset."""

    def remarks(self) -> list[str]:
        """Return the sentences about letters that were not sent because of `latest`."""
        remarks = []
        if self.replaced:
            remarks.append(f"discarded as replaced, because the key has a newer value: {self.replaced}")
        if self.unsure:
            advice = "discard them, or let `chronik jobs` resend them by force"
            remarks.append(f"left open, because a newer value of the key may have been deleted: {len(self.unsure)}; {advice}")
        return remarks


class Sent(NamedTuple):
    """It has the offsets of the letters that are dealt with."""

    written: list[int]
    replaced: list[int]


class Resender:
    """Writes copies for one group, and adds the letters that it leaves out to `result`. A context manager."""

    def __init__(self, client: Client, group: str, result: Resent, dry_run: bool, force: bool = False) -> None:
        """With `force`, it also sends the letters that would be `Resent.unsure`."""
        self._force = force
        self._client = client
        self._group = group
        self._result = result
        self._dry_run = dry_run
        self._tps = share_groups.positions(client, group)
        if not self._tps:
            raise RefusedError(f"dead letters of group {group}", ErrorCode.GROUP_ID_NOT_FOUND, "it reads no topic; start one of its consumers first")
        self._stack = ExitStack()
        self._producers = [self._stack.enter_context(Producer(client, codec)) for codec in CODECS]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def send(self, letters: Iterable[Record], source: tuple[bytes, int] | None = None, edited: Record | None = None) -> Sent:
        """Write the jobs of these letters. With `source`, their topic id and partition, copies get deduplication ids."""
        now_ms = round(1000 * time.time())
        copies: dict[TopicPartition, dict[object, Record]] = {}
        sent = Sent([], [])
        jobs = list(self._jobs(letters, edited))
        searches = self._search_newer(jobs) if source is not None and edited is None else {}
        for origin, letter, job in jobs:
            search = searches.get(origin[:2])
            if search is not None and origin.offset in search.replaced:
                sent.replaced.append(letter.offset)
                continue
            if search is not None and origin.offset in search.unsure and not self._force:
                self._result.unsure.append(origin)
                continue
            copy = resent(job, self._group)._replace(timestamp=now_ms)
            if search is not None:
                copy = with_original_offset(copy, origin.offset)  # a newer value may arrive before the copy does
            has_new_time = edited is not None and dict(edited.headers).get(DELIVER_AT) != dict(letter.headers).get(DELIVER_AT)
            if not has_new_time:
                copy = due_by(copy, now_ms)  # the job may have been run before its time
            if source is not None:
                copy = with_deduplication_id(copy, origin.topic, letter, source)
            identity = origin.offset, job.key, job.value  # after a failure, a job can have two letters
            copies.setdefault(origin[:2], {}).setdefault(identity, copy)
            sent.written.append(letter.offset)
        if not self._dry_run:
            for tp, own in copies.items():
                self._result.last_place = (*tp, _write(self._producers, tp, list(own.values())))
        return sent

    def _search_newer(self, jobs: Iterable[tuple[Origin, Record, Record]]) -> dict[TopicPartition, Search]:
        """Search those partitions in which the group has `latest`."""
        keys: dict[TopicPartition, dict[int, bytes]] = {}
        for origin, _, job in jobs:
            if job.key is not None:
                keys.setdefault(origin[:2], {})[origin.offset] = job.key
        names = {topic for topic, _ in keys}
        with_latest = {name for name in names if ask(self._client, self._group, JobQuery(name, -1, letters=True)).keeps_latest}
        return {tp: search_newer(self._client, tp, own) for tp, own in keys.items() if tp[0] in with_latest}

    def _jobs(self, letters: Iterable[Record], edited: Record | None) -> Iterator[tuple[Origin, Record, Record]]:
        own = [(origin, letter) for letter in letters if (origin := origin_of(letter)) is not None and origin.group == self._group]
        stored = {} if edited else originals(self._client, [origin for origin, letter in own if origin[:2] in self._tps and not has_content(letter)])
        for origin, letter in own:
            is_stored = origin in stored and is_job_of(letter, stored[origin])
            original = identified(stored[origin], origin.topic, origin.partition) if is_stored else None
            job = edited or (letter if has_content(letter) else original)
            if job is None or origin[:2] not in self._tps:
                self._result.missing.append(origin)
            else:
                yield origin, letter, job


def resend(client: Client, group: str, topic: str, dry_run: bool) -> Resent:
    """For a cluster without states of letters: send those in `topic` that were not sent before.

    A consumer group stores how far that has come. After an interruption a letter can be sent twice, but none is left out.
    """
    result = Resent()
    with Resender(client, group, result, dry_run) as resender:
        for number, end_offset, letters in _unsent(client, group, topic):
            result.count += len(resender.send(letters).written)
            if not dry_run:
                groups.commit(client, group + PROGRESS_SUFFIX, {(topic, number): end_offset})
    return result


def _write(producers: Sequence[Producer], tp: TopicPartition, jobs: list[Record]) -> int:
    """Returns the offset of the last job."""
    for producer in producers:
        delivery = producer.send(tp[0], jobs, [tp[1]] * len(jobs))
        try:
            delivery.result()
            break
        except RefusedError as error:
            if error.code not in TOO_LARGE or producer is producers[-1]:
                raise
        jobs = jobs[sum(one.records for one in delivery.written) :]
    return max(one.first_offset + one.records - 1 for one in delivery.written)


def _unsent(client: Client, group: str, topic: str) -> Iterator[tuple[int, int, list[Record]]]:
    """Yield a partition, the offset after some of its records, and these records."""
    numbers = [one.partition_index for one in client.topic(topic).partitions]
    done = groups.committed(client, group + PROGRESS_SUFFIX, [(topic, number) for number in numbers])
    reader = Reader(client, topic, numbers, ignore_damage)
    for number in numbers:
        for found in reader.read({number: done.get((topic, number), 0)}, follow=False):
            yield number, found[-1][1].offset + 1, [record for _, record in found]


def originals(client: Client, origins: Iterable[Origin]) -> dict[Origin, Record]:
    """Return those of the records that still exist, and can be read."""
    jobs: dict[Origin, Record] = {}
    for (name, number), own in groupby(sorted(origins), key=lambda origin: origin[:2]):
        topic = find_topic(client, name)
        if topic is None or number >= len(topic.partitions):
            continue
        wanted = {origin.offset: origin for origin in own}
        reader = Reader(client, name, [number], ignore_damage)
        reached = -1
        for offset in wanted:
            if offset > reached and (found := next(reader.read({number: offset}, follow=False), None)):
                jobs |= {wanted[record.offset]: record for _, record in found if record.offset in wanted}
                reached = found[-1][1].offset
    return jobs
