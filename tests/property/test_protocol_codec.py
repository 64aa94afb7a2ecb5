"""Properties of the codec: values survive a round trip; malformed bytes raise only ProtocolError and use limited memory."""

from __future__ import annotations

import random
import struct
import tracemalloc
import zlib

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chronik._kafka.protocol.api_table import SERVED
from chronik._kafka.protocol.errors import ProtocolError
from tests.support.examples import some
from tests.unit.protocol.oracles import (
    KIO_KEYS,
    NEXT_KEYS,
    cached_by_name,
    cases,
    default_value,
    each_version,
    from_ours,
    kafka_decode,
    kafka_encode,
    layout,
    our_class,
    random_tree,
    to_ours,
)
from tools.codec import kafka_json

pytestmark = pytest.mark.medium

KEYS = [*SERVED, *NEXT_KEYS, *KIO_KEYS]
CASES = st.deferred(lambda: st.sampled_from(cases(KEYS)))
FROM_KAFKA = {schema.name: schema.versions for schema in kafka_json.messages()}
DEADLINE = settings(deadline=None)


@DEADLINE
@given(CASES, st.randoms(use_true_random=False))
def test_round_trip(case, source):
    schema, version = case
    of = layout(schema, version)
    tree = random_tree(of, source)
    encoded = to_ours(schema, of, tree).encode(version)
    decoded, position = our_class(schema).decode(encoded, 0, version)
    assert (from_ours(of, decoded), position) == (tree, len(encoded))
    assert decoded.encode(version) == encoded
    if version in FROM_KAFKA.get(schema.name, ()):
        assert kafka_encode(schema, of, tree, version) == encoded
        assert kafka_decode(schema, of, encoded, version) == tree


@cached_by_name
def sample(schema, version) -> bytes:
    """Return an encoding of at most a few hundred bytes with non-empty fields."""
    of = layout(schema, version)
    sources = (random.Random(zlib.crc32(f"{schema.name}{version}{seed}".encode())) for seed in range(12))
    found = [to_ours(schema, of, random_tree(of, source)).encode(version) for source in sources]
    return max((encoded for encoded in found if len(encoded) < 400), key=len, default=min(found, key=len))


def decode(schema, version, data) -> bool:
    """Return False if the bytes are refused. Any error other than ProtocolError fails the test."""
    try:
        our_class(schema).decode(data, 0, version)
    except ProtocolError as error:
        assert str(error)
        return False
    return True


@each_version(SERVED)
def test_every_truncation_is_refused(schema, version):
    encoded = sample(schema, version)
    assert our_class(schema).decode(encoded, 0, version)[1] == len(encoded)
    for length in range(len(encoded)):
        assert not decode(schema, version, memoryview(encoded)[:length])


@DEADLINE
@given(CASES, st.binary(max_size=200))
def test_random_bytes(case, data):
    decode(*case, data)


@DEADLINE
@given(CASES, st.data())
def test_damaged_messages(case, data):
    schema, version = case
    damaged = bytearray(sample(schema, version))
    if not damaged:
        return
    for _ in range(data.draw(st.integers(1, 3))):
        position = data.draw(st.integers(0, len(damaged) - 1))
        damaged[position : position + 1] = data.draw(
            st.sampled_from([b"\xff", b"\x00", b"\x80", b"\x7f\xff\xff\xff", b"\xff\xff\xff\xff\x0f", b"\xff\xff\xff\xff\xff\x7f"])
        )
    decode(schema, version, memoryview(damaged))


# Objects cost more than their bytes. The worst element is a struct of a few bytes with empty arrays in it; what matters is that the factor is fixed:
# no count in a message can raise it.
FACTOR = 64
ROOM = 16 * 1024


def peak_while_decoding(schema, version, data) -> int:
    tracemalloc.start()
    try:
        decode(schema, version, data)
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@each_version(SERVED)
def test_announced_counts_allocate_nothing(schema, version):
    """The largest count and length at every position of a message: memory stays in proportion to the actual bytes."""
    encoded = sample(schema, version)
    our_class(schema)
    source = random.Random(7)
    positions = range(len(encoded)) if len(encoded) < 40 else sorted(source.sample(range(len(encoded)), 40))
    huge = b"\xff\xff\xff\xff\x07" if version in schema.flexible else b"\x7f\xff\xff\xff"
    tracemalloc.start()
    try:
        for position in positions:
            tracemalloc.reset_peak()
            before = tracemalloc.get_traced_memory()[0]
            data = encoded[:position] + huge + encoded[position + len(huge) :]
            decode(schema, version, data)
            assert tracemalloc.get_traced_memory()[1] - before < FACTOR * len(data) + ROOM
    finally:
        tracemalloc.stop()


def smallest(of) -> dict:
    """Return the tree with the shortest encoding."""
    tree = {}
    for item in of.fields:
        if item.tag >= 0 or item.field.array or item.struct is None:
            tree[item.field.name] = [] if item.field.array and item.field.default is not None else default_value(item)
        else:
            tree[item.field.name] = smallest(item.struct)
        if tree[item.field.name] is None and not item.nullable:
            tree[item.field.name] = b""
    return tree


def with_long_arrays(of, count):
    """Return one tree per array: the array has `count` minimal elements, everything else is minimal."""
    for item in of.fields:
        tree = smallest(of)
        name = item.field.name
        if item.field.array:
            tree[name] = [smallest(item.struct) if item.struct else smallest_scalar(item.field)] * count
            yield tree
        if item.struct is not None and not item.nullable:
            for nested in with_long_arrays(item.struct, count):
                yield {**tree, name: [nested] if item.field.array else nested}


def smallest_scalar(field):
    return {"string": "", "uuid": bytes(16), "bool": False}.get(field.type, 0)


def test_memory_is_in_proportion_to_the_request():
    """With correct counts and as many elements as fit."""
    newest = {schema.name: (schema, version) for schema, version in cases(KEYS) if schema.name.endswith("Request")}
    for schema, version in some(list(newest.values())):
        of = layout(schema, version)
        for tree in with_long_arrays(of, 1000):
            data = to_ours(schema, of, tree).encode(version)
            assert decode(schema, version, data)
            assert peak_while_decoding(schema, version, data) < FACTOR * len(data)


def test_size_limit_of_messages_without_records():
    from chronik._kafka.protocol._generated.metadata import MetadataRequest
    from chronik._kafka.protocol.message import MAX_BYTES_WITHOUT_RECORDS

    with pytest.raises(ProtocolError, match="larger than"):
        MetadataRequest.decode(bytes(MAX_BYTES_WITHOUT_RECORDS + 1), 0, 1)
    assert MetadataRequest.decode(bytes(MAX_BYTES_WITHOUT_RECORDS), 0, 1)[0].topics == []


def test_longest_possible_array():
    from chronik._kafka.protocol._generated.create_topics import CreateTopicsRequest

    topic = b"\x01" + struct.pack(">ih", 1, 1) + b"\x01\x01\x00"
    count = 5000
    data = b"\x89\x27" + topic * count + struct.pack(">i?x", 1000, False)
    assert len(CreateTopicsRequest.decode(data, 0, 7)[0].topics) == count
    with pytest.raises(ProtocolError, match="5001 elements"):
        CreateTopicsRequest.decode(b"\x8a\x27" + data[2:-6], 0, 7)
