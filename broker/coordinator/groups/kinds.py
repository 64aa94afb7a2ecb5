"""Declaration of a kind of managed group. `broker.coordinator.coordination` lists the kinds."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from broker.coordinator.groups.config import GroupConfig
from broker.coordinator.groups.managed_group import ManagedGroup
from broker.coordinator.groups.members import JoinRequest, JoinResult, SyncResult
from broker.coordinator.groups.rebalance import SyncRequest
from chronik._kafka.errors import ErrorCode


class ClassicRequests(NamedTuple):
    """Operations for the requests of the classic protocol. The last argument of each is the group."""

    join: Callable[[GroupConfig, JoinRequest, Any], JoinResult]
    sync: Callable[[SyncRequest, Any], SyncResult]
    heartbeat: Callable[[GroupConfig, int, str, str | None, Any], ErrorCode]
    leave: Callable[[Sequence[tuple[str, str | None]], Any], Sequence[ErrorCode]]


Kinds = Mapping[type[ManagedGroup], ClassicRequests | None]
"""None: the kind has no classic members."""
