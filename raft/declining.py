"""Declines the records of partitions while this follower has no disk space for them (docs/adr/0145).

Otherwise they would fill the journal and then stop the peer's whole stream, with the deletion that frees space. A declined append is like a lost one.
The leader does not expect losses on an open session, so it gets a notice that makes it probe again. If it has deleted the records meanwhile, it
sends the start of its log, which frees their space here, too.

Essential topics, those of the coordinators, may use more memory than others. Consumers then commit although a majority is full.
"""

from __future__ import annotations

from typing import Final

from raft.context import Context
from raft.core.message import Message, MessageType
from raft.group import RaftGroup
from raft.post import Post
from wal.api import WalStore
from wal.entry import META_GROUP, EntryKind, GroupId

PROBE_AGAIN_MS: Final = 2_000


class Declining:
    """One per driver. `_missing`: the term and the last index of a declined append, by group. Invariant: the timer runs while there are any."""

    __slots__ = ("_context", "_essential_topics", "_groups", "_missing", "_post", "_store")

    def __init__(self, context: Context, groups: dict[GroupId, RaftGroup], store: WalStore, post: Post, essential_topics: frozenset[str]) -> None:
        self._context = context
        self._groups = groups
        self._store = store
        self._post = post
        self._essential_topics = essential_topics
        self._missing: dict[GroupId, tuple[int, int]] = {}

    def maybe_decline(self, group: RaftGroup, append: Message) -> bool:
        """Returns whether `append` must be dropped. `__meta`, commands and whatever would change the leader or be refused are never declined."""
        core = group.core
        is_of_leader = append.term == core.term and append.sender == core.leader
        if group.group_id == META_GROUP or not is_of_leader or group.log.term(append.index) != append.log_term:
            return False
        new_records = [entry for entry in append.entries if entry.kind == EntryKind.DATA and entry.index > group.log.last_index]
        is_essential = group.log.topic in self._essential_topics
        if not new_records or self._store.has_room_for(sum(entry.size for entry in new_records), is_essential):
            return False
        if not self._missing:
            self._context.clock.call_later(PROBE_AGAIN_MS, self._ask_for_probes)
        self._missing[group.group_id] = (append.term, new_records[-1].index)
        return True

    def _ask_for_probes(self) -> None:
        if self._context.stopped:
            return
        for group_id, (term, index) in list(self._missing.items()):
            group = self._groups.get(group_id)
            if group is None or group.core.term != term or group.log.last_index >= index:
                del self._missing[group_id]
            elif group.core.leader:
                self._post.route(group, Message(MessageType.HEARTBEAT_RESPONSE, group.core.replica, group.core.leader, term, reject=True))
        self._context.schedule_turn()
        if self._missing:
            self._context.clock.call_later(PROBE_AGAIN_MS, self._ask_for_probes)
