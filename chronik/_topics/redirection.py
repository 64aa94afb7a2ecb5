"""The test clusters that run in this process. While there is one, topics use it instead of their own address."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any


@dataclass(eq=False)
class Redirection:
    """`links`: those to this cluster, which end with it. Another test cluster may get the same ports."""

    servers: str
    find_url: Callable[[], str]
    registry: str
    links: dict[Any, Any] = field(default_factory=dict)


active: list[Redirection] = []
"""The newest comes last."""


def end(redirection: Redirection) -> None:
    active.remove(redirection)
    for link in redirection.links.values():
        link.close()
