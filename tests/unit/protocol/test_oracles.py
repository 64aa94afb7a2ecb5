"""Encodes and decodes every message in every version, and compares the result with kafka-python and kio."""

from __future__ import annotations

import random
import zlib

from chronik._kafka.protocol.api_table import SERVED
from tests.unit.protocol.oracles import (
    KIO_KEYS,
    NEXT_KEYS,
    cases,
    each_version,
    from_ours,
    kafka_decode,
    kafka_encode,
    kio_class,
    kio_decode,
    kio_encode,
    layout,
    our_class,
    random_tree,
    to_ours,
)
from tools.codec import kafka_json

FROM_KAFKA = {schema.name: schema.versions for schema in kafka_json.messages()}
ONLY_IN_JARS = {(18, 5), (28, 6), (42, 3), (88, 1), (89, 1), (93, 0), (94, 0)}
"""Compared by tests/conformance/definitions.py."""
SAMPLES = 4


@each_version([*SERVED, *NEXT_KEYS, *KIO_KEYS])
def test_round_trip_with_both_oracles(schema, version):
    of = layout(schema, version)
    source = random.Random(zlib.crc32(f"{schema.name} {version}".encode()))
    for _ in range(SAMPLES):
        tree = random_tree(of, source)
        encoded = to_ours(schema, of, tree).encode(version)

        decoded, position = our_class(schema).decode(memoryview(b"head" + encoded), 4, version)
        assert position == 4 + len(encoded)
        assert from_ours(of, decoded) == tree

        if version in FROM_KAFKA.get(schema.name, ()):
            assert kafka_encode(schema, of, tree, version) == encoded
            assert kafka_decode(schema, of, encoded, version) == tree
        kio = kio_class(schema, version)
        if kio is not None:
            assert kio_encode(kio, of, tree) == encoded
            assert kio_decode(kio, of, encoded) == (tree, len(encoded))


def test_each_message_has_an_oracle():
    for schema, version in cases([*SERVED, *NEXT_KEYS, *KIO_KEYS]):
        if version not in FROM_KAFKA.get(schema.name, ()) and kio_class(schema, version) is None:
            assert (schema.api_key, version) in ONLY_IN_JARS
