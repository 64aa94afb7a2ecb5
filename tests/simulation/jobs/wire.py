"""Kafka connections to simulated nodes, and the requests of share consumers."""

from __future__ import annotations

from functools import partial

import msgspec

from broker.network.turns import CpuMeter
from broker.node.apis import SERVED_APIS
from chronik._jobs.queries import JobAnswer, JobQuery
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import alter_share_group_offsets as alter
from chronik._kafka.protocol._generated import describe_share_group_offsets as describe
from chronik._kafka.protocol._generated import share_acknowledge, share_fetch
from chronik._kafka.protocol._generated.incremental_alter_configs import AlterableConfig, AlterConfigsResource, IncrementalAlterConfigsRequest
from tests.simulation.invariants import Broken
from tests.unit.handlers.fakes import Client, decode_answer


def _throw(error):
    raise error


def use_virtual_time(process):
    """Let the node measure its requests on the virtual clock. Returns its side for clients."""
    side = process.node._clients
    side.dispatcher._now_ns = now_ns = lambda: 1000 * process.cluster.scheduler.now_us
    side.dispatcher.cpu = side.listener.cpu = CpuMeter(None)
    for route in side.dispatcher._routes.values():
        route.now_ns = now_ns
    return side


class Wire:
    """One connection with one request at a time. Its client sees a response at the moment at which the node writes it."""

    def __init__(self, process):
        self.process, self.clock = process, process.clock
        side = use_virtual_time(process)
        self.clock.run(lambda: setattr(self, "client", Client(side.listener, self.clock)))
        self.client.transport.write = self._received
        self.client.transport.writelines = lambda parts: self._received(b"".join(parts))
        self.expected = None

    def send(self, request, then):
        api = SERVED_APIS[request.api_key]
        version = api.versions[1]
        self.expected = api.response, version, then
        self.clock.run(lambda: self.client.feed(self.client.frame(request.api_key, version, request.encode(version), 7)))

    def _received(self, data):
        """A check that fails here runs inside the node, which would only log it."""
        try:
            self._answer(data)
        except Exception as error:  # noqa: BLE001
            self.process.cluster.scheduler.at(0, partial(_throw, error))

    def _answer(self, data):
        if self.expected is not None:
            (kind, version, then), self.expected = self.expected, None
            response = decode_answer(bytes(data)[4:], 7, kind, version)
            if getattr(response, "error_code", 0) == ErrorCode.UNKNOWN_SERVER_ERROR:
                raise Broken(f"UnexpectedError: {response}")
            then(response)

    def close(self):
        self.expected = None
        self.clock.run(lambda: self.client.connection.connection_lost(None))


def group_settings(group, settings):
    configs = [AlterableConfig(name=name, config_operation=0, value=str(value)) for name, value in settings.items()]
    return IncrementalAlterConfigsRequest(resources=[AlterConfigsResource(resource_type=32, resource_name=group, configs=configs)])


def _batches(module, acks):
    batches = []
    for first, last, *types in acks:
        note = types.pop() if types and isinstance(types[-1], dict) else {}
        batches.append(module.AcknowledgementBatch(first_offset=first, last_offset=last, acknowledge_types=types, **note))
    return batches


def fetch_request(member, epoch, topic_id, partitions, acks=(), **fields):
    """`acks`: (first offset, last offset, type, …), for each of the partitions. A dictionary at the end has further fields."""
    parts = [share_fetch.FetchPartition(partition_index=index, acknowledgement_batches=_batches(share_fetch, acks)) for index in partitions]
    fields = {"group_id": "g", "max_wait_ms": 300, "max_records": 500, **fields}
    topic = share_fetch.FetchTopic(topic_id=topic_id, partitions=parts)
    return share_fetch.ShareFetchRequest(member_id=member, share_session_epoch=epoch, topics=[topic], **fields)


def acknowledge_request(member, epoch, topic_id, partition, acks, **fields):
    part = share_acknowledge.AcknowledgePartition(partition_index=partition, acknowledgement_batches=_batches(share_acknowledge, acks))
    topic = share_acknowledge.AcknowledgeTopic(topic_id=topic_id, partitions=[part])
    return share_acknowledge.ShareAcknowledgeRequest(member_id=member, share_session_epoch=epoch, topics=[topic], **{"group_id": "g", **fields})


def acquired(part):
    """(offset, delivery count) of the records in one partition of a response."""
    return [(offset, one.delivery_count) for one in part.acquired_records for offset in range(one.first_offset, one.last_offset + 1)]


def jobs_request(topic, partition, group="g", **fields):
    query = msgspec.msgpack.encode(JobQuery(topic, partition, **fields))
    return describe.DescribeShareGroupOffsetsRequest(
        groups=[describe.DescribeShareGroupOffsetsRequestGroup(group_id=group, topics=[], job_query=query)]
    )


def jobs_answer(response):
    """None after an error."""
    (group,) = response.groups
    return None if group.error_code else msgspec.msgpack.decode(group.job_answer, type=JobAnswer)


def touch_request(action, topic, topic_id, partition, spans, group="g"):
    """`spans`: ranges."""
    offsets = [alter.JobOffsets(first_offset=span.start, last_offset=span.stop - 1) for span in spans]
    change = alter.JobChange(action=action, topic_name=topic, topic_id=topic_id, partition_index=partition, offsets=offsets)
    return alter.AlterShareGroupOffsetsRequest(group_id=group, job_changes=[change])
