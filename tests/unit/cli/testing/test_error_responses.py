"""The error response of every API can be encoded in every served version, and contains the error code."""

from __future__ import annotations

import random
import zlib
from typing import Any

import pytest

from broker.node.apis import SERVED_APIS
from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated import metadata
from chronik._kafka.protocol.api_table import SERVED
from chronik._kafka.protocol.message import Structure
from cli.testing.faults import error_response, failed_topics
from tests.support.examples import some
from tests.unit.protocol.oracles import catalogue, layout, random_tree, to_ours

pytestmark = pytest.mark.medium

METADATA = 3
ERROR = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
SERVED_VERSIONS = {api.key: range(api.versions[0], api.versions[1] + 1) for api in SERVED_APIS.values()}


def codes(value: Any) -> set[int]:
    """All error codes in a response."""
    if isinstance(value, list):
        return {code for one in value for code in codes(one)}
    if not isinstance(value, Structure):
        return set()
    fields = {name: getattr(value, name) for name in type(value).__slots__}
    return {content for name, content in fields.items() if name.endswith("error_code")}.union(*(codes(content) for content in fields.values()))


@pytest.mark.parametrize("key", [key for key in SERVED if key != METADATA])
def test_an_error_response_contains_the_error(key: int) -> None:
    request, _ = catalogue()[key]
    for version in some(SERVED_VERSIONS[key][::-1]):
        check_error_response(request, version)


def check_error_response(schema: Any, version: int) -> None:
    """Checks several random requests, because a request without topics or groups has no place for an error."""
    of = layout(schema, version)
    found: set[int] = set()
    for seed in range(20):
        tree = random_tree(of, random.Random(zlib.crc32(f"{schema.name}{version}{seed}".encode())))
        request, _ = SERVED_APIS[schema.api_key].request.decode(to_ours(schema, of, tree).encode(version), 0, version)
        answer = error_response(schema.api_key, request, ERROR, version)
        found |= codes(type(answer).decode(answer.encode(version), 0, version)[0])
    assert ERROR in found


@pytest.mark.parametrize("version", SERVED_VERSIONS[METADATA])
def test_a_failed_metadata_response_keeps_the_brokers(version: int) -> None:
    broker = metadata.MetadataResponseBroker(node_id=1, host="localhost", port=9092)
    topic = metadata.MetadataResponseTopic(name="orders", partitions=[metadata.MetadataResponsePartition(partition_index=0, leader_id=1)])
    ordinary = metadata.MetadataResponse(brokers=[broker], topics=[topic])
    found, _ = metadata.MetadataResponse.decode(failed_topics(ordinary.encode(version), version, ERROR), 0, version)
    assert found.brokers == [broker]
    assert [(one.name, one.error_code, one.partitions) for one in found.topics] == [("orders", ERROR, [])]
