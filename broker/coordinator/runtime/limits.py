"""Length limits of stored records. Coordinators check requests against them before anything changes.

Strings in requests are not longer, but ids that a coordinator builds from them can be.
"""

from __future__ import annotations

from typing import Final

from chronik._kafka.errors import ErrorCode, KafkaError

STRING_BYTES_MAX: Final = 32_767
_UTF8_BYTES_PER_CHARACTER: Final = 4


def is_storable(text: str | None) -> bool:
    """Whether `text` fits into a stored record."""
    return text is None or len(text) <= STRING_BYTES_MAX // _UTF8_BYTES_PER_CHARACTER or len(text.encode()) <= STRING_BYTES_MAX


def check_storable(*texts: str | None) -> None:
    """Raise KafkaError(INVALID_REQUEST) unless all `texts` fit into a stored record."""
    for text in texts:
        if not is_storable(text):
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"a string has {len(text or '')} characters; the limit is {STRING_BYTES_MAX} bytes")
