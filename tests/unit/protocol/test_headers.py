"""Request and response headers, compared with kafka-python and kio. Unknown keys and versions keep their correlation id."""

from __future__ import annotations

from struct import pack

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kafka.protocol.api_header import RequestHeader as KafkaRequestHeader

from chronik._kafka.protocol.api_keys import APIS
from chronik._kafka.protocol.errors import ProtocolError
from chronik._kafka.protocol.headers import decode_request_header

pytestmark = pytest.mark.medium

int32 = st.integers(-(2**31), 2**31 - 1)
known = st.sampled_from(sorted(APIS)).flatmap(lambda key: st.tuples(st.just(key), st.integers(0, APIS[key].last_version)))


@given(known, int32, st.none() | st.text(max_size=200), st.binary(max_size=5))
def test_requests_written_by_kafka_python(api, correlation_id, client_id, body):
    key, version = api
    flexible = version >= APIS[key].first_flexible_version
    header = KafkaRequestHeader(request_api_key=key, request_api_version=version, correlation_id=correlation_id, client_id=client_id)
    encoded = header.encode(flexible=flexible)
    for frame in (encoded + body, memoryview(bytearray(encoded + body))):
        assert decode_request_header(frame) == (key, version, correlation_id, client_id, len(encoded))


def test_header_versions_match_kio():
    from kio.index import load_request_schema, load_response_schema
    from kio.schema.index import api_key_map, schema_name_map

    for key, name in api_key_map.items():
        for version in schema_name_map[name]:
            request, response = load_request_schema(key, version), load_response_schema(key, version)
            assert (version >= APIS[key].first_flexible_version) == (int(request.__header_schema__.__version__) == 2)
            assert (key != 18 and version >= APIS[key].first_flexible_version) == (int(response.__header_schema__.__version__) == 1)


def test_tagged_fields_of_the_header_are_skipped():
    frame = pack(">hhih", 3, 9, 7, 2) + b"me" + b"\x01\x00\x03abc" + b"body"
    assert decode_request_header(frame) == (3, 9, 7, "me", len(frame) - 4)


@given(st.integers(-(2**15), 2**15 - 1), st.integers(-(2**15), 2**15 - 1), int32, st.binary(max_size=40))
def test_unknown_key_or_version_still_gives_the_correlation_id(key, version, correlation_id, rest):
    frame = pack(">hhi", key, version, correlation_id) + rest
    try:
        decoded = decode_request_header(frame)
    except ProtocolError:
        assert key in APIS and 0 <= version <= APIS[key].last_version
    else:
        assert decoded[:3] == (key, version, correlation_id)
        assert 0 <= decoded[4] <= max(len(frame), 10)


def test_api_versions_request_of_an_unknown_version_is_decoded():
    """KIP-511: the broker responds in version 0, so it needs the correlation id."""
    frame = pack(">hhih", 18, 77, 42, 3) + b"new" + b"\x00" + b"anything"
    assert decode_request_header(frame) == (18, 77, 42, "new", 14)


@pytest.mark.parametrize("frame", [b"", b"\0" * 7, pack(">hhi", 3, 9, 1), pack(">hhih", 3, 9, 1, -2), pack(">hhih", 3, 9, 1, 9) + b"short"])
def test_malformed_headers(frame):
    with pytest.raises(ProtocolError):
        decode_request_header(frame)


def test_a_client_id_that_is_not_utf8_or_too_long_is_refused():
    for text in (b"\xff\xfe", b"\xff" * 100):
        with pytest.raises(ProtocolError, match="UTF-8"):
            decode_request_header(pack(">hhih", 3, 1, 1, len(text)) + text)
    with pytest.raises(ProtocolError, match="truncated"):
        decode_request_header(pack(">hhih", 3, 1, 1, 32767) + b"x" * 100)


def test_every_truncation_of_a_flexible_header_is_refused():
    frame = KafkaRequestHeader(request_api_key=3, request_api_version=12, correlation_id=5, client_id="client").encode(flexible=True)
    for length in range(len(frame)):
        with pytest.raises(ProtocolError):
            decode_request_header(frame[:length])
