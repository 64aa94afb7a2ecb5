"""Payloads of `__meta`."""

import pytest

from broker.metadata import records as r


@pytest.mark.parametrize("count", [0, 15, 16, 100, 215])
def test_records_are_encoded_alike_together_and_one_by_one(count: int) -> None:
    records = [r.ProducerIdBlock(number) for number in range(count)]
    assert r.encode_records(records) == r.join_records([r.encode_record(record) for record in records])
