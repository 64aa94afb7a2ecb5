"""Reports the keys and settings that must be the same on all nodes, but are not (docs/adr/0121). Loop thread only.

A difference is a notice while the nodes are being changed one after the other. It becomes a problem when it has stayed as it is for `LASTING_MS`,
unless the operator has accepted it.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Mapping
from typing import cast

from broker.node.health.problems import DEGRADED, Problem, nodes_text
from broker.settings import SettingValue, format_value
from broker.settings.live import LiveSettings
from broker.settings.sameness import KEEPING

log = logging.getLogger("chronik_server")

CODE, NOTICE = "settings_differ", "notice"
LASTING_MS = 3_600_000
VALUE_CHARS_MAX = 200
_PRIVATE = ("super.users ", "allow.everyone.", "admin.", "oauth.", "remote.url ")
"""Anybody may read health. These would name accounts, or the node that is open."""
ACTION = "give all nodes the same value and restart them, or remove a node that stays down (docs/operations/differing-nodes.md)"
ACCEPTED = "nothing; it is listed in accept_differences"


def differences(settings: LiveSettings) -> list[str]:
    """One sentence for each difference, with its nodes and values."""
    found = []
    for name in sorted(settings.nodes[settings.node_id]):
        nodes_by_value: dict[object, list[int]] = {}
        for node, values in sorted(settings.nodes.items()):
            nodes_by_value.setdefault(_without_order(values[name]), []).append(node)
        if len(nodes_by_value) > 1:
            where = ", but ".join(f"{_shown(value)} on {nodes_text(nodes)}" for value, nodes in nodes_by_value.items())
            meanwhile = f"; meanwhile {_shown(settings[name])} counts on node {settings.node_id}" if name in KEEPING else ""
            found.append(f"{name} differs: {where}{meanwhile}")
    return found


def _for_anybody(text: str) -> str:
    return f"{text.partition(':')[0]}; the log of each node has the values" if text.startswith(_PRIVATE) else text


def _without_order(value: object) -> object:
    return tuple(sorted(value)) if isinstance(value, tuple) else value


def _shown(value: object) -> str:
    return (format_value(cast(SettingValue, value)) or "none")[:VALUE_CHARS_MAX]


class Differences:
    """Tracks the settings that differ between nodes, and for how long they have.

    `_since_ms`: when this node first saw each difference. They are computed again only when brokers or their settings have changed.
    """

    def __init__(self, settings: LiveSettings, accepted: Collection[str] = ()) -> None:
        self._accepted = tuple(f"{name} differs:" for name in accepted)
        self._settings = settings
        self._seen: Mapping[int, object] = {}
        self._since_ms: dict[str, int] = {}

    def notices(self, now_ms: int) -> list[Problem]:
        texts = [text for text in self._current(now_ms) if not self._is_problem(text, now_ms)]
        return [Problem(CODE, NOTICE, _for_anybody(text), ACCEPTED if text.startswith(self._accepted) else ACTION) for text in texts]

    def problems(self, now_ms: int) -> list[Problem]:
        return [Problem(CODE, DEGRADED, _for_anybody(text), ACTION) for text in self._current(now_ms) if self._is_problem(text, now_ms)]

    def _is_problem(self, text: str, now_ms: int) -> bool:
        return now_ms - self._since_ms[text] >= LASTING_MS and not text.startswith(self._accepted)

    def _current(self, now_ms: int) -> Mapping[str, int]:
        if self._seen is not self._settings.nodes:
            self._seen = self._settings.nodes
            before = self._since_ms
            self._since_ms = {text: before.get(text, now_ms) for text in differences(self._settings)}
            for text in self._since_ms:
                if text not in before:
                    log.info("%s", text)
        return self._since_ms
