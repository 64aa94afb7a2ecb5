"""Small compressed batches do not buy much work."""

from __future__ import annotations

import tracemalloc

import pytest
import zstandard

from broker.memory import MemoryBudget
from chronik._kafka.errors import KafkaError
from chronik._kafka.records import expansion
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.compression import STREAMS_MAX, Codec, CompressionError, TooLargeError, compress, decompress
from chronik._kafka.records.reader import Record
from tests.unit.partition.preparation import prepared

MIB = 1 << 20


@pytest.fixture
def used_up(monkeypatch: pytest.MonkeyPatch) -> expansion.ExpansionLimit:
    monkeypatch.setattr(expansion, "SAVED_BYTES_MAX", 0)
    return expansion.ExpansionLimit()


def test_a_small_zstd_stream_may_declare_a_large_window(used_up: expansion.ExpansionLimit) -> None:
    stream = zstandard.ZstdCompressor().compressobj()
    data = stream.compress(b"records") + stream.flush(zstandard.COMPRESSOBJ_FLUSH_BLOCK) + stream.flush()
    assert zstandard.get_frame_parameters(data).window_size > MIB
    assert used_up.decompress(0, Codec.ZSTD, data, 64 * MIB) == b"records"


def test_little_is_decompressed_beyond_the_limit(used_up: expansion.ExpansionLimit) -> None:
    bomb = compress(Codec.ZSTD, bytes(16 * MIB))
    tracemalloc.start()
    try:
        with pytest.raises(KafkaError, match="highly compressed"):
            used_up.decompress(0, Codec.ZSTD, bomb, 64 * MIB)
        assert tracemalloc.get_traced_memory()[1] < 2 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("codec", [Codec.GZIP, Codec.ZSTD])
def test_a_batch_has_few_streams(codec: Codec) -> None:
    with pytest.raises(CompressionError, match="streams"):
        decompress(codec, bytes(compress(codec, b"")) * STREAMS_MAX, MIB)


def test_a_small_node_decompresses_only_small_batches() -> None:
    with pytest.raises(TooLargeError):
        expansion.ExpansionLimit(8 * MIB).decompress(0, Codec.GZIP, compress(Codec.GZIP, bytes(MIB + 1)), 64 * MIB)


def test_large_batches_are_retried_while_memory_is_short() -> None:
    budget = MemoryBudget(32 * MIB)
    limit, large = expansion.ExpansionLimit(budget.limit_bytes, lambda: budget.short), compress(Codec.GZIP, bytes(2 * MIB))
    assert len(limit.decompress(0, Codec.GZIP, large, 64 * MIB)) == 2 * MIB
    budget.account("clients").set(30 * MIB)
    assert len(limit.decompress(0, Codec.GZIP, compress(Codec.GZIP, bytes(MIB)), 64 * MIB)) == MIB
    with pytest.raises(KafkaError, match="nothing was appended"):
        limit.decompress(0, Codec.GZIP, large, 64 * MIB)


@pytest.mark.parametrize("codec", [Codec.GZIP, Codec.SNAPPY, Codec.LZ4])
def test_recompression_holds_the_records_of_one_batch_once(codec: Codec) -> None:
    """It held them twice, and those of the batch before."""
    records = memoryview(build_batch([Record(0, 0, b"key", bytes(8 * MIB))], codec) * 2)
    tracemalloc.start()
    try:
        prepared(records, Codec.LZ4 if codec == Codec.GZIP else Codec.GZIP, 9 * MIB)
        assert tracemalloc.get_traced_memory()[1] < 12 * MIB
    finally:
        tracemalloc.stop()
