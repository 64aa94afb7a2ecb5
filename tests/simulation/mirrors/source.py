"""A Kafka broker in virtual time, as the source of a mirror. Nodes reach it through their real connection code."""

import struct
from typing import NamedTuple

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import (
    api_versions,
    describe_configs,
    describe_log_dirs,
    fetch,
    list_groups,
    list_offsets,
    metadata,
    offset_fetch,
    offset_for_leader_epoch,
)
from chronik._kafka.protocol._generated import describe_share_group_offsets as shares
from chronik._kafka.protocol._generated.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.headers import decode_request_header

TOPIC, GROUP = "copied", "readers"
FIRST_EPOCH = 1_000_000
"""Far above any term of the copy, although those jump after restarts."""


class Stored(NamedTuple):
    base_offset: int
    end_offset: int
    epoch: int
    data: bytes


class SourceLog:
    """`committed`: the offset of the group."""

    def __init__(self, start=0):
        self.intact = -1
        self.batches = []
        self.start = self.end = self.committed = start
        self.epochs = {FIRST_EPOCH: start}

    @property
    def epoch(self):
        return max(self.epochs)

    def append(self, batch, gap=0):
        base_offset = self.end + gap
        struct.pack_into(">q", batch, 0, base_offset)
        struct.pack_into(">i", batch, 12, self.epoch)
        self.end = base_offset + struct.unpack_from(">i", batch, 23)[0] + 1
        self.batches.append(Stored(base_offset, self.end, self.epoch, bytes(batch)))

    def elect(self, lost_batches=0):
        for _ in range(lost_batches):
            self.end = self.batches.pop().base_offset
        self.epochs = {**{epoch: start for epoch, start in self.epochs.items() if start < self.end}, self.epoch + 1: self.end}

    def fenced(self, asked):
        return ErrorCode.NONE if asked.current_leader_epoch in (-1, self.epoch) else ErrorCode.FENCED_LEADER_EPOCH

    def read(self, asked):
        """Like Kafka, it returns at least one batch, and cuts off the last one."""
        error = self.fenced(asked) or (0 if self.start <= asked.fetch_offset <= self.end else ErrorCode.OFFSET_OUT_OF_RANGE)
        if error:
            return fetch.PartitionData(partition_index=asked.partition, error_code=error)
        found = [one.data for one in self.batches if one.end_offset > asked.fetch_offset] or [b""]
        records = b"".join(found)[: max(len(found[0]), min(asked.partition_max_bytes, 3000))]
        return fetch.PartitionData(partition_index=asked.partition, high_watermark=self.end, log_start_offset=self.start, records=records)

    def end_of_epoch(self, asked):
        epoch = max((one for one in self.epochs if one <= asked.leader_epoch), default=asked.leader_epoch)
        end = min((start for one, start in self.epochs.items() if one > asked.leader_epoch), default=self.end)
        return offset_for_leader_epoch.EpochEndOffset(error_code=self.fenced(asked), partition=asked.partition, leader_epoch=epoch, end_offset=end)


class SimSource:
    """One topic and one group. It knows the versions of Kafka 2.8, and only requests that read."""

    def __init__(self, scheduler, logs):
        self.scheduler, self.logs = scheduler, logs
        self.topic_id = b"s" * 16
        self.settings = {}
        self.group_state = "Empty"
        self.group_protocol = "consumer"
        self.up = True
        self.pending_commit = False
        self.read_ms = self.throttle_ms = self.fetches = 0
        served = (
            (api_versions.ApiVersionsRequest, 3, self._versions),
            (metadata.MetadataRequest, 11, self._metadata),
            (fetch.FetchRequest, 12, self._fetch),
            (list_offsets.ListOffsetsRequest, 6, self._offsets),
            (offset_for_leader_epoch.OffsetForLeaderEpochRequest, 4, self._epochs),
            (describe_configs.DescribeConfigsRequest, 4, self._settings),
            (describe_log_dirs.DescribeLogDirsRequest, 2, lambda _: describe_log_dirs.DescribeLogDirsResponse()),
            (list_groups.ListGroupsRequest, 4, self._groups),
            (offset_fetch.OffsetFetchRequest, 7, self._committed),
        )
        self._served = {one[0].api_key: one for one in served}

    def serve_share_group(self, lag):
        """Its group becomes a share group of Kafka 4, which tells the first unfinished offset and a `lag` for each partition."""

        def describe(request):
            partitions = [
                shares.DescribeShareGroupOffsetsResponsePartition(partition_index=number, start_offset=log.committed, lag=lag)
                for number, log in enumerate(self.logs)
            ]
            topics = [shares.DescribeShareGroupOffsetsResponseTopic(topic_name=TOPIC, partitions=partitions)]
            groups = [shares.DescribeShareGroupOffsetsResponseGroup(group_id=one.group_id, topics=topics) for one in request.groups]
            return shares.DescribeShareGroupOffsetsResponse(groups=groups)

        self.group_protocol = "share"
        served = (shares.DescribeShareGroupOffsetsRequest, 1, describe), (FindCoordinatorRequest, 3, lambda _: FindCoordinatorResponse(node_id=1))
        self._served |= {one[0].api_key: one for one in served}

    def know_only(self, versions):
        """`versions` has the last version for each API key."""
        self._served = {key: (self._served[key][0], last, self._served[key][2]) for key, last in versions.items()}

    def accept(self, clock, protocol):
        if not self.up:
            raise ConnectionRefusedError("the source is down")
        transport = _Transport(self, clock, protocol)
        protocol.connection_made(transport)
        return transport, protocol

    def respond(self, frame):
        key, version, correlation_id, _, position = decode_request_header(memoryview(frame))
        kind, last, handler = self._served[key]
        assert version <= last
        tags = b"\0" if version >= APIS[key].first_flexible_version else b""
        return struct.pack(">i", correlation_id) + tags + handler(kind.decode(frame, position, version)[0]).encode(version)

    def _versions(self, _):
        return api_versions.ApiVersionsResponse(
            api_keys=[api_versions.ApiVersion(api_key=key, max_version=one[1]) for key, one in self._served.items()]
        )

    def _metadata(self, request):
        assert not request.allow_auto_topic_creation
        partitions = [
            metadata.MetadataResponsePartition(partition_index=number, leader_id=1, leader_epoch=log.epoch, replica_nodes=[1, 2, 3])
            for number, log in enumerate(self.logs)
        ]
        wanted = request.topics is None or TOPIC in [one.name for one in request.topics]
        topics = [metadata.MetadataResponseTopic(name=TOPIC, topic_id=self.topic_id, partitions=partitions)] if wanted else []
        return metadata.MetadataResponse(
            brokers=[metadata.MetadataResponseBroker(node_id=1, host="source", port=9092)], cluster_id="old", topics=topics
        )

    def _fetch(self, request):
        partitions = [self.logs[one.partition].read(one) for one in request.topics[0].partitions]
        self.fetches += 1
        for one in partitions if request.max_wait_ms < self.read_ms else ():
            one.records = b""  # as Kafka 3.6 does with a slow read from tiered storage
        return fetch.FetchResponse(throttle_time_ms=self.throttle_ms, responses=[fetch.FetchableTopicResponse(topic=TOPIC, partitions=partitions)])

    def _offsets(self, request):
        def offset(asked):
            log = self.logs[asked.partition_index]
            found = log.end if asked.timestamp == -1 else log.start
            answer = list_offsets.ListOffsetsPartitionResponse(partition_index=asked.partition_index, error_code=log.fenced(asked), offset=found)
            answer.intact_offset = log.intact if request.include_intact else -1
            return answer

        partitions = list(map(offset, request.topics[0].partitions))
        return list_offsets.ListOffsetsResponse(topics=[list_offsets.ListOffsetsTopicResponse(name=TOPIC, partitions=partitions)])

    def _epochs(self, request):
        partitions = [self.logs[one.partition].end_of_epoch(one) for one in request.topics[0].partitions]
        topic = offset_for_leader_epoch.OffsetForLeaderTopicResult(topic=TOPIC, partitions=partitions)
        return offset_for_leader_epoch.OffsetForLeaderEpochResponse(topics=[topic])

    def _settings(self, _):
        configs = [describe_configs.DescribeConfigsResourceResult(name=name, value=value, config_source=1) for name, value in self.settings.items()]
        return describe_configs.DescribeConfigsResponse(results=[describe_configs.DescribeConfigsResult(resource_name=TOPIC, configs=configs)])

    def _groups(self, _):
        return list_groups.ListGroupsResponse(
            groups=[list_groups.ListedGroup(group_id=GROUP, protocol_type=self.group_protocol, group_state=self.group_state)]
        )

    def _committed(self, request):
        partitions = [
            offset_fetch.OffsetFetchResponsePartition(partition_index=number, committed_offset=log.committed, committed_leader_epoch=log.epoch)
            for number, log in enumerate(self.logs)
        ]
        for one in partitions if self.pending_commit and request.require_stable else ():
            one.committed_offset, one.error_code = -1, ErrorCode.UNSTABLE_OFFSET_COMMIT
        return offset_fetch.OffsetFetchResponse(topics=[offset_fetch.OffsetFetchResponseTopic(name=TOPIC, partitions=partitions)])


class _Transport:
    """Delivers each response late, and in pieces."""

    def __init__(self, source, clock, protocol):
        self._source, self._clock, self._protocol = source, clock, protocol
        self._random = source.scheduler.random
        self._open = True

    def write(self, frame):
        body = self._source.respond(frame[4:])
        delay_us = self._random.randrange(1_000, 150_000)
        self._source.scheduler.at(delay_us, lambda: self._clock.run(lambda: self._deliver(struct.pack(">i", len(body)) + body)))

    def _deliver(self, data):
        if not self._source.up:
            self.abort()
            self._protocol.connection_lost(None)
        while data and self._open:
            buffer = self._protocol.get_buffer(-1)
            size = min(len(buffer), self._random.randint(1, len(data)))
            buffer[:size], data = data[:size], data[size:]
            self._protocol.buffer_updated(size)

    def abort(self):
        self._open = False
