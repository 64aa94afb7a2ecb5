"""Stage of a node's start, for health checks."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from broker.node.parts.member import Member

Stage = Literal["joining", "catching_up", "ready", "stopping"]


@dataclass(slots=True)
class Progress:
    """`reasons`: what the node waits for in this stage. `member`: None until the node belongs to a cluster."""

    stage: Stage = "joining"
    reasons: tuple[str, ...] = ()
    member: Member | None = None
