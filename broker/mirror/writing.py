"""The only requests that change a source. Only a revert sends them. All raise SourceError, and none retries."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from broker.mirror.connection import check_code
from broker.mirror.positions import Offset
from broker.mirror.source import Place, Source, grouped_by_topic
from broker.partition.shares import PackedProgress
from chronik._kafka.protocol._generated import alter_share_group_offsets as shares
from chronik._kafka.protocol._generated import offset_commit as commits
from chronik._kafka.protocol._generated.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from chronik._kafka.protocol._generated.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData

TIMEOUT_MS = 15_000


async def new_producer_id(source: Source) -> int:
    request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=TIMEOUT_MS)
    found = await source.any_broker().ask(request, InitProducerIdResponse, 0, 4)
    check_code(found.error_code, "a producer id")
    return found.producer_id


async def append(source: Source, broker: int, place: Place, batch: bytes) -> int:
    """Returns the batch's base offset."""
    topic = TopicProduceData(name=place[0], partition_data=[PartitionProduceData(index=place[1], records=batch)])
    found = await source.broker(broker).ask(ProduceRequest(acks=-1, timeout_ms=TIMEOUT_MS, topic_data=[topic]), ProduceResponse, 3, 9)
    result = found.responses[0].partition_responses[0]
    check_code(result.error_code, "a write", result.error_message)
    return result.base_offset


def has_share_groups(source: Source) -> bool:
    """Call it after `Source.topics`."""
    return source.any_broker().knows(shares.AlterShareGroupOffsetsRequest, 0)


async def set_position(source: Source, group: str, place: Place, start_offset: int, position: PackedProgress, letters: bool) -> None:
    """Replace the position of a share group without members, or with `letters` that of the partition's dead-letter index."""
    packed = msgspec.msgpack.encode(position)
    partition = shares.AlterShareGroupOffsetsRequestPartition(partition_index=place[1], start_offset=start_offset, position=packed)
    topic = shares.AlterShareGroupOffsetsRequestTopic(topic_name=place[0], partitions=[partition])
    request = shares.AlterShareGroupOffsetsRequest(group_id=group, topics=[topic], of_letters=letters)
    altered = await source.broker(await source.coordinator(group)).ask(request, shares.AlterShareGroupOffsetsResponse, 0, 0)
    what = f"a change of the dead letters in {place[0]}" if letters else f"a change of the position of group {group}"
    check_code(altered.error_code, what, altered.error_message)
    for result in (one for answered in altered.responses for one in answered.partitions):
        check_code(result.error_code, what, result.error_message)


async def set_offsets(source: Source, group: str, share: bool, offsets: Mapping[Place, Offset]) -> None:
    """The group must have no members in the source."""
    coordinator = source.broker(await source.coordinator(group))
    ordered = sorted(offsets.items())
    if share:
        starts = grouped_by_topic(
            (name, shares.AlterShareGroupOffsetsRequestPartition(partition_index=number, start_offset=one.offset)) for (name, number), one in ordered
        )
        queues = [shares.AlterShareGroupOffsetsRequestTopic(topic_name=name, partitions=items) for name, items in starts]
        request = shares.AlterShareGroupOffsetsRequest(group_id=group, topics=queues)
        altered = await coordinator.ask(request, shares.AlterShareGroupOffsetsResponse, 0, 0)
        codes = [altered.error_code, *(one.error_code for topic in altered.responses for one in topic.partitions)]
    else:
        partitions = grouped_by_topic(
            (name, commits.OffsetCommitRequestPartition(partition_index=number, committed_offset=one.offset, committed_metadata=one.metadata))
            for (name, number), one in ordered
        )
        topics = [commits.OffsetCommitRequestTopic(name=name, partitions=items) for name, items in partitions]
        committed = await coordinator.ask(commits.OffsetCommitRequest(group_id=group, topics=topics), commits.OffsetCommitResponse, 2, 9)
        codes = [one.error_code for topic in committed.topics for one in topic.partitions]
    for code in codes:
        check_code(code, f"a change of the offsets of group {group}")
