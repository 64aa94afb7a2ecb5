"""A valid request for each API that is answered at once."""

from __future__ import annotations

import importlib
from typing import Any

from chronik._kafka.protocol._generated.api_versions import ApiVersionsRequest
from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.message import Message
from tests.unit.handlers.fakes import batch
from tools.codec.schema import snake

SYNC = [0, 1, 2, 3, 18, 23, 32, 60]
"""APIs that respond without an event loop. The handlers of all others are tasks; for those, only decoding is tested."""


def module_of(key: int) -> str:
    """Return the name of the generated module of a served API."""
    return snake(APIS[key].name)


def request_type(key: int) -> type[Message]:
    module = importlib.import_module(f"chronik._kafka.protocol._generated.{module_of(key)}")
    return next(found for name, found in vars(module).items() if name == f"{APIS[key].name}Request")  # type: ignore[no-any-return]


def example(key: int, version: int) -> bytes:
    """Build a request with an element in every array, for topic `events`."""
    kind = request_type(key)
    module = importlib.import_module(kind.__module__)
    topic_id = b"events".ljust(16, b"\0")
    body: Any = kind()
    match key:
        case 0:
            part = module.PartitionProduceData(index=0, records=batch())
            body = module.ProduceRequest(
                acks=1, timeout_ms=1000, topic_data=[module.TopicProduceData(name="events", topic_id=topic_id, partition_data=[part])]
            )
        case 1:
            part = module.FetchPartition(partition=0, partition_max_bytes=1000)
            body = module.FetchRequest(
                max_wait_ms=0,
                session_epoch=0,
                topics=[module.FetchTopic(topic="events", topic_id=topic_id, partitions=[part])],
                forgotten_topics_data=[module.ForgottenTopic(topic="events", topic_id=topic_id, partitions=[1])],
                rack_id="rack",
            )
        case 2:
            body = module.ListOffsetsRequest(topics=[module.ListOffsetsTopic(name="events", partitions=[module.ListOffsetsPartition(timestamp=-1)])])
        case 3:
            body = module.MetadataRequest(topics=[module.MetadataRequestTopic(name="events")])
        case 18:
            body = ApiVersionsRequest(client_software_name="a", client_software_version="1")
        case 23:
            part = module.OffsetForLeaderPartition(partition=0, leader_epoch=1)
            body = module.OffsetForLeaderEpochRequest(topics=[module.OffsetForLeaderTopic(topic="events", partitions=[part])])
        case 32:
            one = module.DescribeConfigsResource(resource_type=2, resource_name="events", configuration_keys=["retention.ms"])
            body = module.DescribeConfigsRequest(resources=[one])
    return bytes(body.encode(version))
