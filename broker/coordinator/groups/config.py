"""Settings of the group coordinator, parsed once."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from broker.settings import int_setting
from chronik._kafka.pause import NO_PAUSE, RETENTION_PAUSE, Pause, parse_pause

_MINUTE_MS = 60_000
DEFAULT_RETENTION_MS = 7 * 24 * 60 * _MINUTE_MS
MEMBERS_MAX = 5_000
"""Members of a group, whatever group.max.size is. Its leader could not send more assignments in one SyncGroup request."""


class GroupConfig(NamedTuple):
    """Kafka's settings and defaults, in ms, bytes and members."""

    session_timeout_ms_min: int = 6_000
    session_timeout_ms_max: int = 1_800_000
    initial_rebalance_delay_ms: int = 3_000
    members_max: int = MEMBERS_MAX
    metadata_bytes_max: int = 4096
    retention_ms: int = DEFAULT_RETENTION_MS
    retention_check_ms: int = 600_000
    pause: Pause = NO_PAUSE

    @property
    def spares_offsets(self) -> bool:
        """Whether offsets stay while they point into their partition. An operator who has lowered their retention wants them deleted."""
        return self.retention_ms >= DEFAULT_RETENTION_MS

    @staticmethod
    def parse(settings: Mapping[str, object]) -> GroupConfig:
        """Parse typed broker settings. Missing settings keep their defaults."""
        number = partial(int_setting, settings)
        return GroupConfig(
            number("group.min.session.timeout.ms"),
            number("group.max.session.timeout.ms"),
            number("group.initial.rebalance.delay.ms"),
            min(number("group.max.size"), MEMBERS_MAX),
            number("offset.metadata.max.bytes"),
            number("offsets.retention.minutes") * _MINUTE_MS,
            number("offsets.retention.check.interval.ms"),
        )

    def with_retention_of(self, settings: Mapping[str, object]) -> GroupConfig:
        """A restore stores these settings in `__meta`, so they arrive after the node's start."""
        minutes = settings.get("offsets.retention.minutes")
        if not isinstance(minutes, int):
            return self
        return self._replace(retention_ms=minutes * _MINUTE_MS, pause=parse_pause(settings.get(RETENTION_PAUSE)))
