"""Decides which of Kafka's consumers learn that thinning has deleted records inside a log (docs/adr/0138). Pure.

The protocol can only say OFFSET_OUT_OF_RANGE, and a broker does not know the consumer's `auto.offset.reset`. Its default, `latest`, would skip all
records after the gap. So a consumer must ask for the error. For such a one, the log begins at the intact offset, as if no job were kept.
"""

from __future__ import annotations

from typing import Final

from broker.partition.api import ReadResult
from chronik._kafka.errors import ErrorCode

REPORT_GAPS: Final = "chronik-report-gaps"
"""A consumer asks with these words in its `client.id`."""
OUT_OF_RANGE: Final = ReadResult(ErrorCode.OFFSET_OUT_OF_RANGE)


def asks_for_gaps(client_id: str | None) -> bool:
    return REPORT_GAPS in (client_id or "")
