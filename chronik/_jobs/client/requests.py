"""Sends job queries and job actions to the coordinator of a share group. Everything here raises ClientError."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from chronik._jobs.queries import ACTION_RECORDS_MAX, ActionResult, JobAction, JobAnswer, JobQuery, LetterAction, portions
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import UnsupportedApiError, check
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.protocol._generated import describe_share_group_offsets as describe
from chronik._kafka.security.rights import on_group, on_topic

_UNSUPPORTED = "this cluster cannot list or change single jobs; that needs Chronik 0.6.0 or later on all nodes"


class Targets(NamedTuple):
    """Targets are the jobs of one partition that an action is for."""

    topic: str
    topic_id: bytes
    """It keeps the action from a topic that was created again."""
    partition: int
    offsets: list[range]

    @property
    def size(self) -> int:
        return sum(map(len, self.offsets))


def ask(client: Client, group: str, query: JobQuery) -> JobAnswer:
    asked = describe.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=[], job_query=msgspec.msgpack.encode(query))
    request = describe.DescribeShareGroupOffsetsRequest(groups=[asked])
    place = f" in {query.topic}-{query.partition}" if query.partition >= 0 else ""
    on_topics = [on_topic(query.topic, "read")] if query.topic else []
    needs = client.access.needs(on_group(group, "describe"), *on_topics)

    def attempt() -> JobAnswer:
        result = client.coordinator(group).ask(request, describe.DescribeShareGroupOffsetsResponse).groups[0]
        check(result.error_code, f"jobs of group {group}{place}", result.error_message, needs)
        if not result.job_answer:
            raise UnsupportedApiError(_UNSUPPORTED)
        return msgspec.msgpack.decode(result.job_answer, type=JobAnswer)

    return client.retry(attempt)


def ask_all(client: Client, group: str, query: JobQuery) -> Iterator[JobAnswer]:
    """Yield answers until they cover all offsets of the query."""
    while query.first < query.stop:
        answer = ask(client, group, query)
        yield answer
        query = msgspec.structs.replace(query, first=answer.next_offset)


def send_action(client: Client, group: str, action: JobAction | LetterAction, targets: Iterable[Targets]) -> ActionResult:
    """Act on those of the jobs that are still unfinished. If a request had to be repeated, its jobs may be missing from the counts."""
    results = [_send_portion(client, group, action, one, part) for one in targets for part in portions(one.offsets, ACTION_RECORDS_MAX)]
    return ActionResult(sum(one.jobs for one in results), sum(one.running for one in results))


def check_action(client: Client, group: str, action: LetterAction, place: Targets) -> None:
    """Raise the error with which the action would be refused."""
    _send_portion(client, group, action, place, [])


def _send_portion(client: Client, group: str, action: JobAction | LetterAction, place: Targets, offsets: list[range]) -> ActionResult:
    spans = [alter.JobOffsets(first_offset=one.start, last_offset=one.stop - 1) for one in offsets]
    change = alter.JobChange(action=action, topic_name=place.topic, topic_id=place.topic_id, partition_index=place.partition, offsets=spans)
    request = alter.AlterShareGroupOffsetsRequest(group_id=group, job_changes=[change])
    needs = client.access.needs(on_group(group, "read"), on_topic(place.topic, "read"))

    def attempt() -> ActionResult:
        result = client.coordinator(group).ask(request, alter.AlterShareGroupOffsetsResponse)
        check(result.error_code, f"{action} for jobs of group {group} in {place.topic}-{place.partition}", result.error_message, needs)
        if result.changed_jobs < 0:
            raise UnsupportedApiError(_UNSUPPORTED)
        return ActionResult(result.changed_jobs, result.running_jobs)

    return client.retry(attempt)
