"""Malformed requests to a running node, and damage on its disk."""

from __future__ import annotations

import re
import socket
import struct
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.fuzz.frames import HTTP_GET, TLS_HELLO, framed, good_records, produce_frame
from tests.fuzz.run import fuzz
from tests.integration.support.clients import consume, make_topic, produce, producer_of, terminate_with_checkpoint
from tests.support.processes import ProcessCluster, wait_until

CORRUPT_MESSAGE, MESSAGE_TOO_LARGE, UNSUPPORTED_VERSION, INVALID_RECORD = 2, 10, 35, 87


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    with ProcessCluster(tmp_path_factory.mktemp("single"), 1) as running:
        make_topic(running, "events", 2, 1)
        yield running
        assert running.surprises() == []


def exchange(cluster: ProcessCluster, data: bytes, seconds: float = 5) -> bytes:
    """Send `data`. Returns the response without its length, or b"" if the connection was closed."""
    with socket.create_connection(("127.0.0.1", cluster.nodes[1].kafka), seconds) as client:
        client.settimeout(seconds)
        client.sendall(data)
        try:
            length = client.recv(4, socket.MSG_WAITALL)
            return client.recv(struct.unpack(">i", length)[0], socket.MSG_WAITALL) if len(length) == 4 else b""
        except ConnectionResetError:
            return b""


def produce_error(answer: bytes) -> int:
    """The error code of the only partition in a Produce v7 response."""
    code: int = struct.unpack_from(">h", answer, 4 + 4 + 2 + len("events") + 4 + 4)[0]
    return code


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (TLS_HELLO, "TLS"),
        (HTTP_GET, "HTTP"),
        (b"\xff\xff\xff\xff", "-1"),
        (struct.pack(">i", 2**31 - 1), str(2**31 - 1)),
    ],
)
def test_garbage_closes_the_connection_with_one_log_line(single: ProcessCluster, data: bytes, why: str) -> None:
    node = single.nodes[1]
    before = node.log.read_text().splitlines()
    assert exchange(single, data) == b""

    def warnings() -> list[str]:
        return [line for line in node.log.read_text().splitlines()[len(before) :] if "event loop paused" not in line and "[INFO]" not in line]

    wait_until("a log line", warnings)
    lines = warnings()
    assert len(lines) == 1 and "[WARN]" in lines[0] and why in lines[0], lines


@pytest.mark.parametrize(("key", "version"), [(93, 0), (3, 99), (-1, 0)])
def test_an_unknown_key_or_version_closes_the_connection(single: ProcessCluster, key: int, version: int) -> None:
    assert exchange(single, framed(key, version, b"")) == b""


def test_newer_api_versions_requests_get_the_served_versions(single: ProcessCluster) -> None:
    answer = exchange(single, framed(18, 99, b""))
    assert struct.unpack_from(">ih", answer) == (7, UNSUPPORTED_VERSION) and len(answer) > 50


def test_bad_batches_get_their_error(single: ProcessCluster) -> None:
    wrong_crc = good_records()
    wrong_crc[-1] ^= 1
    assert produce_error(exchange(single, produce_frame(bytes(wrong_crc)))) == CORRUPT_MESSAGE
    wrong_count = good_records()
    struct.pack_into(">i", wrong_count, 57, 2**31 - 1)
    assert produce_error(exchange(single, produce_frame(bytes(wrong_count)))) in (CORRUPT_MESSAGE, INVALID_RECORD)
    assert produce_error(exchange(single, produce_frame(b""))) in (CORRUPT_MESSAGE, INVALID_RECORD)
    large = good_records(100_000)
    assert len(large) > 1_048_588
    assert produce_error(exchange(single, produce_frame(bytes(large)))) == MESSAGE_TOO_LARGE
    assert produce_error(exchange(single, produce_frame(bytes(good_records())))) == 0


@pytest.mark.slow
def test_a_node_survives_thousands_of_malformed_frames(single: ProcessCluster) -> None:
    assert fuzz(single, 3_000, seed=11) == []


@pytest.mark.slow
def test_a_replica_with_a_damaged_segment_does_not_serve_it(tmp_path: Path) -> None:
    """A byte is flipped while a node is down. The node restarts as the preferred leader, and must not return the damaged record."""
    values = [b"%06d" % n + b"v" * 10_000 for n in range(300)]
    # The log only counts elections if there are many at once, as when a consumer creates the 50 partitions of the offsets.
    with ProcessCluster(tmp_path, environment={"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1"}) as cluster:
        topic = make_topic(cluster, "damage")
        leader = cluster.nodes[cluster.wait_leader(topic)]
        produce(producer_of(cluster), topic, values)
        terminate_with_checkpoint(leader, topic, len(values))
        segment = min((leader.directory / "data" / "wal" / topic).glob("wal_0_*.log"))
        content = bytearray(segment.read_bytes())
        position = content.index(b"%06dvvv" % 20) + 100
        content[position] ^= 1
        segment.write_bytes(content)
        leader.start()
        leader.wait_ready()
        end = time.monotonic() + 60
        while "damage-0 is quarantined" not in leader.log.read_text():  # metrics show it only until the repair begins
            assert time.monotonic() < end, leader.log_tail()
            assert consume(cluster, topic, len(values)) == values
        assert consume(cluster, topic, len(values)) == values
        assert produce(producer_of(cluster), topic, [b"more"]) == [len(values)]
        led = re.compile(r"damage-0: Became leader for term (\d+)").findall
        before = leader.log.read_text().partition("damage-0 is quarantined")[0]
        others = "".join(node.log.read_text() for node in cluster.nodes.values() if node is not leader)
        assert max(map(int, led(others))) > max(map(int, led(before))), "another node has taken over"
        assert any("damage-0" in line and segment.stem in line for line in leader.log.read_text().splitlines()), leader.log_tail()
        assert cluster.surprises() == []
