"""Compression of data sessions: what is compressed, what arrives, and what is refused."""

import asyncio
import tracemalloc
from dataclasses import replace
from random import Random

import pytest
import zstandard

from raft.api import Lane
from raft.transport import client, exchange
from raft.transport.compression import SAMPLE_BYTES, SAMPLES, THREAD_FROM_BYTES, Compressor, Decompressor
from raft.transport.options import MESSAGE_SIZE_MAX_BYTES
from raft.wire import WireError
from tests.support.conditions import until
from tests.support.examples import examples
from tests.unit.raft.transport.harness import CONFIG, Node, connected, introduce

COMPRESSING = replace(CONFIG, compresses=True)


def text(size):
    return b"".join(b'{"order": %d, "status": "paid"}' % number for number in range(size // 30 + 1))[:size]


def noise(size):
    return b"\x0a" + Random(size).randbytes(size)


async def compressed(*messages):
    """Returns what is written, and the bytes that are counted as saved."""
    written, saved = [], []

    async def write(message):
        written.append(message)

    compressor = Compressor(write, saved.append)
    for message in messages:
        await compressor.write(message)
    return written, sum(saved)


async def decompressed(*messages):
    queue = asyncio.Queue()
    for message in messages:
        queue.put_nowait(message)
    decompressor = Decompressor(queue.get)
    return [await decompressor.read() for _ in messages]


@pytest.fixture
async def pair():
    """Node 1 compresses, node 2 does not. They are not connected yet."""
    nodes = Node(1, config=COMPRESSING), Node(2)
    for node in nodes:
        await node.start()
    yield nodes
    for node in nodes:
        await node.network.stop()
        assert node.fatal == []


async def test_random_messages_arrive_unchanged_and_never_grow():
    random = Random(1)
    sizes = (0, 1, 511, 512, 5_000, 32_767, 32_768, 100_001, THREAD_FROM_BYTES)
    pieces = [make(size) for make in (text, noise, bytes) for size in sizes]
    messages = [b"".join(random.choices(pieces, k=random.randint(1, 3))) for _ in range(examples(200))]
    written, saved = await compressed(*messages)
    assert await decompressed(*written) == messages
    assert all(len(after) <= len(before) for before, after in zip(messages, written, strict=True))
    assert saved == sum(map(len, messages)) - sum(map(len, written)) > 0


async def test_text_among_compressed_batches_is_compressed():
    _, saved = await compressed(noise(400_000) + text(300_000) + noise(300_000))
    assert saved > 250_000


async def test_of_a_large_message_that_does_not_shrink_only_samples_are_compressed(monkeypatch):
    real, sizes = zstandard.ZstdCompressor(), []

    class Watched:
        def __init__(self, level):
            pass

        def compress(self, data):
            sizes.append(len(data))
            return real.compress(data)

    monkeypatch.setattr(zstandard, "ZstdCompressor", Watched)
    message = noise(4 << 20)
    written, saved = await compressed(message)
    assert written[0] is message and saved == 0 and sizes == [SAMPLES * SAMPLE_BYTES]


def bad_frames():
    frame = zstandard.compress(text(100_000))
    yield pytest.param(frame[:-10], id="cut")
    yield pytest.param(frame[:5], id="cut in the header")
    yield pytest.param(frame + frame, id="two frames")
    yield pytest.param(zstandard.ZstdCompressor(write_content_size=False).compress(text(100_000)), id="no size")
    zeros = zstandard.compress(bytes(1 << 20))
    assert zeros[5:9] == (1 << 20).to_bytes(4, "little")
    for name, size in (("too large", MESSAGE_SIZE_MAX_BYTES + 1), ("larger than it states", 200_000)):
        yield pytest.param(zeros[:5] + size.to_bytes(4, "little") + zeros[9:], id=name)


@pytest.mark.parametrize("frame", list(bad_frames()))
async def test_a_bad_frame_is_refused_without_much_memory(frame):
    tracemalloc.start()
    try:
        with pytest.raises(WireError, match="a compressed message"):
            await decompressed(frame)
        assert tracemalloc.get_traced_memory()[1] < 500_000
    finally:
        tracemalloc.stop()


async def test_only_the_appends_of_a_node_that_sets_it_are_compressed(pair):
    one, two = pair
    introduce(*pair)
    await connected(*pair)
    message = text(100_000)
    assert one.network.send_request(2, Lane.CONTROL, [message]) and two.network.send_request(1, Lane.DATA, [message])
    await until(lambda: one.recorder.requests and two.recorder.requests)
    assert one.network.saved_bytes() == two.network.saved_bytes() == 0
    assert one.network.send_request(2, Lane.DATA, [message[:10], memoryview(message)[10:]])
    await until(lambda: len(two.recorder.requests) == 2)
    assert two.recorder.requests[1] == (1, Lane.DATA, message) and one.network.saved_bytes() > 80_000


async def test_a_peer_that_does_not_agree_gets_plain_messages(pair, monkeypatch, caplog):
    one, two = pair
    monkeypatch.setattr(exchange, "KEY_COMPRESSION", "unknown-to-this-release")
    introduce(*pair)
    await connected(*pair)
    assert one.network.send_request(2, Lane.DATA, [text(100_000)])
    await until(lambda: two.recorder.requests)
    assert two.recorder.requests == [(1, Lane.DATA, text(100_000))] and one.network.saved_bytes() == 0
    assert "entries for node 2 are not compressed" in caplog.text


async def test_a_bad_frame_closes_only_its_session(pair, monkeypatch, caplog):
    one, two = pair
    monkeypatch.setattr(client.PeerLink, "_writer", lambda _, write, _answer: write)
    introduce(*pair)
    await connected(*pair)
    assert one.network.send_request(2, Lane.DATA, [zstandard.compress(text(100_000))[:-10]])
    await until(lambda: two.recorder.opened(1, False) == 3)
    assert two.recorder.requests == [] and "a compressed message is damaged" in caplog.text
