"""Selects the frames of one flush. Loop thread only."""

from __future__ import annotations

from wal.entry import Entry, EntryKind
from wal.frame import HEADER_BYTES, Control, FrameKind, Item
from wal.journal.journal import BLOCK_HEADER_BYTES
from wal.logs.group_log import GroupLog
from wal.logs.jobs import GroupFrames
from wal.settings import WalSettings


def is_creation(item: Item) -> bool:
    return type(item) is Control and item.kind == FrameKind.GROUP_CREATED


def created_bytes(log: GroupLog) -> int:
    """Bytes of a staged group_created frame, 0 without one."""
    return HEADER_BYTES + log.staged[0].size if log.staged and is_creation(log.staged[0]) else 0


def take_frames(dirty: list[GroupLog], settings: WalSettings, room: int, entry_room: int) -> tuple[list[GroupFrames], int, int, list[GroupLog]]:
    """Take frames of the logs `dirty` for one flush: (frames by group, bytes, number of frames, logs with frames left). All hard states first, or
    nothing if they do not fit; then other frames in order.

    `room`: bytes left in the file. New entries may use only `entry_room`; the rest is reserved for copies and control frames.
    """
    room -= BLOCK_HEADER_BYTES
    entry_room -= BLOCK_HEADER_BYTES
    bytes_max = settings.flush_bytes_max  # a single entry may exceed it
    length = sum(HEADER_BYTES + created_bytes(log) for log in dirty if log.hard_state_staged)
    if length > room:
        return [], 0, 0, dirty
    count = 0
    entries_left = entries_max = settings.flush_entries_max
    groups: list[GroupFrames] = []
    rest: list[GroupLog] = []
    served: list[GroupLog] = []  # the log that has used up the limit of entries goes last, or it could do so in every flush
    for log in dirty:
        staged = log.staged
        taken = 0
        before = length
        slow = log.hard_state_staged
        last: Entry | None = None
        for item in staged:
            size = HEADER_BYTES + item.size
            if type(item) is Entry:
                if length + size > entry_room or entries_left <= 0 or (length + size > bytes_max and entries_left < entries_max):
                    break
                entries_left -= 1
                last = item
                if item.kind == EntryKind.CONFIGURATION:
                    slow = True
            elif taken or not log.hard_state_staged or not is_creation(item):
                if length + size > room:
                    break
                slow = True
            else:
                size = 0  # counted above: a group's creation is always flushed with or before its first hard state
            length += size
            taken += 1
        items: list[Item]
        if taken == len(staged):
            items, log.staged = staged, []
            log.is_staged = False
        else:
            items, log.staged = staged[:taken], staged[taken:]
            (served if last is not None and not entries_left else rest).append(log)
        if log.hard_state_staged:
            log.hard_state_staged = False
            state = Control(FrameKind.HARD_STATE, log.hard_state.term, log.hard_state.vote)
            items.insert(1 if items and is_creation(items[0]) else 0, state)
            taken += 1
        count += taken
        if items:
            groups.append(GroupFrames(log, items, slow, length - before))
            if last is not None:
                log.flight_index = last.index
    return groups, length, count, rest + served
