"""In production, an unexpected error in a coordinator fails only its operation. In tests it fails the test, like assertions in callbacks."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from broker.coordinator.runtime import shard


class _RaisingLogger:
    """Takes the place of the shard's logger, because the methods of a compiled class cannot be replaced."""

    def error(self, *_: object, exc_info: Exception) -> None:
        raise exc_info


@contextmanager
def strict_coordinators() -> Iterator[None]:
    """Raise unexpected errors in operations of coordinators, instead of logging them."""
    honest = shard.logger
    shard.logger = _RaisingLogger()  # type: ignore[assignment]
    try:
        yield
    finally:
        shard.logger = honest
