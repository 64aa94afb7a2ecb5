"""Shows and finalizes an upgrade, over the admin API (docs/adr/0091)."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Any

from broker.metadata.levels import AUTOMATIC_MAX, FEATURE_LEVEL, RELEASES, is_finalized
from broker.metadata.operations.upgrade import FinalizeUpgrade, check_finalizable, obstacles
from broker.node.health.health import Health
from broker.node.parts.base import NodeBase
from broker.refused import Refused
from broker.version import VERSION
from chronik._kafka.errors import ErrorCode, KafkaError

Json = Mapping[str, Any]

CHANGE_TIMEOUT_MS = 30_000


class Upgrade:
    """`check_current` raises Refused while the metadata of this node may be out of date. It could then show a way back that is closed."""

    def __init__(self, base: NodeBase, health: Health, check_current: Callable[[], None]) -> None:
        self._base = base
        self._health = health
        self._check_current = check_current

    def status(self) -> Json:
        if not is_finalized(self._base.image(), FEATURE_LEVEL):
            self._check_current()
        image, alive = self._base.image(), self._health.alive()
        finalized = is_finalized(image, FEATURE_LEVEL)
        versions = {node: one.report.version for node, one in self._health.neighbours.reports().items()} | {self._base.node_id: VERSION}
        return {
            "release": RELEASES[FEATURE_LEVEL],
            "finalized": finalized,
            "can_go_back_to": None if finalized else RELEASES[max(image.feature_level, AUTOMATIC_MAX)],
            "feature_level": image.feature_level,
            "obstacles": obstacles(image, alive),
            "nodes": [
                {
                    "node_id": node,
                    "version": versions.get(node),
                    "upgraded": _is_upgraded(broker.feature_level, versions.get(node)),
                    "reachable": node in alive,
                }
                for node, broker in sorted(image.brokers.items())
            ],
        }

    async def finalize(self) -> Json:
        if self.status()["finalized"]:
            return self.status()
        try:
            check_finalizable(self._base.image(), self._health.alive())
            await self._base.controller.submit(FinalizeUpgrade(FEATURE_LEVEL), CHANGE_TIMEOUT_MS)
        except KafkaError as error:
            code = "timeout" if error.code == ErrorCode.REQUEST_TIMED_OUT else "not_upgraded"
            raise Refused(code, error.message.rstrip("."), "see chronik upgrade status") from error
        return self.status()


def _is_upgraded(level: int, version: str | None) -> bool:
    """A release that adds no format has the level of the one before it, so only the version shows the difference."""
    is_older = version is not None and _numbers(version) < _numbers(VERSION)
    return level >= FEATURE_LEVEL and not is_older


def _numbers(version: str) -> list[int]:
    return [int(part) for part in re.findall("[0-9]+", version)[:3]]
