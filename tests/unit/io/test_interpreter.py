"""The interpreter's settings follow the size of flushes."""

from __future__ import annotations

import gc
import sys

import pytest

from broker.io.interpreter import BULK_BYTES, SMALL_BYTES, SWITCH_SECONDS, YOUNG_OBJECTS, BulkTuning


def test_large_flushes_tune_for_throughput_until_a_small_one() -> None:
    usual, tuning = gc.get_threshold(), BulkTuning()
    interval = sys.getswitchinterval()
    sys.setswitchinterval(0.001)
    try:
        for size_bytes, bulk in ((BULK_BYTES - 1, False), (BULK_BYTES, True), (BULK_BYTES, True), (SMALL_BYTES, True), (SMALL_BYTES - 1, False)):
            tuning.on_flush(size_bytes)
            assert sys.getswitchinterval() == pytest.approx(SWITCH_SECONDS if bulk else 0.001)
            assert gc.get_threshold() == ((YOUNG_OBJECTS, *usual[1:]) if bulk else usual)
    finally:
        sys.setswitchinterval(interval)
