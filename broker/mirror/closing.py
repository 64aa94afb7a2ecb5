"""Closes partitions for a revert, and opens them again. `__meta` has the wish, and each partition's own log decides.

A leader may have old metadata, but it has applied its log. Each wish has a higher number than the one before it, so a late request changes nothing.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from broker.partition.partition import Partition
from wal.entry import GroupId


class Door(msgspec.Struct, frozen=True, array_like=True):
    """What a leader says of its partition. `closings` is the number in its log, and `open` whether it accepts writes.

    If it is `settled`, no write or transaction is under way. For `sealed_offset` see `CopyState`.
    Retention has deleted no record from `start_offset` on.
    """

    closings: int
    open: bool
    settled: bool
    start_offset: int
    end_offset: int
    sealed_offset: int


def move_doors(partitions: Mapping[GroupId, Partition], wishes: Mapping[bytes, int]) -> dict[bytes, Door]:
    """Propose each number that is new to a partition that this node leads, and return what is committed so far."""
    doors = {}
    for group, closings in wishes.items():
        partition = partitions.get(GroupId(group))
        if partition is None or not partition.leadership()[1]:
            continue
        partition.propose_closing(closings)
        state, config = partition.copy_state, partition.config
        doors[group] = Door(
            state.closings,
            not (state.closed or config.closed),
            partition.last_stable_offset == partition.log_end_offset,
            partition.intact_offset,
            partition.high_watermark,
            state.sealed_offset,
        )
    return doors
