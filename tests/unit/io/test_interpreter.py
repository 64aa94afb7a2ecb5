"""The interpreter's settings follow the size of flushes and the work of other threads."""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator

import pytest

from broker.io.interpreter import BULK_BYTES, BULK_SWITCH_SECONDS, BULK_YOUNG_OBJECTS, COMPUTING_SWITCH_SECONDS, SMALL_BYTES, Tuning

USUAL_SECONDS = 0.001


@pytest.fixture
def tuning() -> Iterator[Tuning]:
    interval, thresholds = sys.getswitchinterval(), gc.get_threshold()
    sys.setswitchinterval(USUAL_SECONDS)
    yield Tuning()
    sys.setswitchinterval(interval)
    gc.set_threshold(*thresholds)


def test_large_flushes_tune_for_throughput_until_a_small_one(tuning: Tuning) -> None:
    usual = gc.get_threshold()
    for size_bytes, bulk in ((BULK_BYTES - 1, False), (BULK_BYTES, True), (BULK_BYTES, True), (SMALL_BYTES, True), (SMALL_BYTES - 1, False)):
        tuning.on_flush(size_bytes)
        assert sys.getswitchinterval() == pytest.approx(BULK_SWITCH_SECONDS if bulk else USUAL_SECONDS)
        assert gc.get_threshold() == ((BULK_YOUNG_OBJECTS, *usual[1:]) if bulk else usual)


@pytest.mark.parametrize(("before", "during", "after"), [(0, BULK_BYTES, BULK_SWITCH_SECONDS), (BULK_BYTES, 0, USUAL_SECONDS)])
def test_bulk_writing_may_begin_or_end_while_another_thread_computes(tuning: Tuning, before: int, during: int, after: float) -> None:
    tuning.on_flush(before)
    collects = gc.isenabled()
    with tuning.computing():
        tuning.on_flush(during)
        assert sys.getswitchinterval() == pytest.approx(COMPUTING_SWITCH_SECONDS, rel=0.05)
        assert not gc.isenabled()
    assert gc.isenabled() == collects
    assert sys.getswitchinterval() == pytest.approx(after)
    tuning.on_flush(0)
    assert sys.getswitchinterval() == pytest.approx(USUAL_SECONDS)
