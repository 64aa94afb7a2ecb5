"""Stage of a node's start, for health checks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from broker.node.parts.member import Member

Stage = Literal["joining", "catching_up", "ready", "stopping"]


@dataclass(slots=True)
class Progress:
    """`reasons`: what the node waits for in this stage. `member`: None until the node belongs to a cluster.

    `old_meta_damage`: what is damaged in old entries of `__meta`, which no leader could replace at the start.
    """

    stage: Stage = "joining"
    reasons: tuple[str, ...] = ()
    member: Member | None = None
    old_meta_damage: str = ""
