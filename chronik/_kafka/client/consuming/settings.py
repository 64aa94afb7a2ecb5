"""The settings of a consumer in a group."""

from __future__ import annotations

from dataclasses import dataclass

from chronik._kafka.client.administration.offsets import LATEST


@dataclass(frozen=True, slots=True)
class ConsumerSettings:
    group: str
    reset: int | None = LATEST
    """Where a partition without a valid offset starts: EARLIEST or LATEST. With None, polls fail until a seek."""
    isolation: int = 0
    """1 is read_committed."""
    auto_commit_s: float | None = None
    """The interval of automatic commits. They also happen before partitions are given up."""
    fetch_bytes_min: int = 1
    fetch_bytes_max: int = 2 << 20
    session_timeout_ms: int = 30_000
    rebalance_timeout_ms: int = 300_000
    """How long a rebalance waits for this consumer's next poll."""
    metadata_age_s: float = 10.0
    """The consumer finds new topics and partitions after this time."""
    patience_s: float = 30.0
    """How long commits and seeks are repeated after temporary errors."""
