"""Leader and in-sync replicas of every partition, as this node knows them: from its own groups, and from reports of leaders on other nodes. Not from
`__meta`.

Rules: a higher term wins. The leader of a term never changes, and only the leader reports the isr. If the leader's node is unreachable or silent, the
leader is unknown until another one is elected, the node returns in the same term, or a third node reports that it reaches it. Meanwhile clients ask
again instead of waiting for a node that may be frozen.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from raft.wire import LeaderNews
from wal.entry import GroupId

NO_LEADER = -1


class _Leadership(NamedTuple):
    term: int
    leader: int
    isr: tuple[int, ...]


_UNKNOWN = _Leadership(-1, NO_LEADER, ())


class LeaderTable:
    """`version` increases with each change of a leader, term or isr, so that cached Metadata responses can be invalidated.

    Invariant: the term of a group never decreases.
    """

    __slots__ = ("_changing", "_ended", "_gone", "_groups", "_listeners", "_node_id", "_reported", "_silent", "_unanswered", "version")

    def __init__(self, node_id: int) -> None:
        """`node_id`: this node."""
        self._node_id = node_id
        self._groups: dict[GroupId, _Leadership] = {}
        self._changing: set[GroupId] = set()  # groups whose leader has stepped down or was displaced, until its successor is known
        self._gone: dict[GroupId, int] = {}  # last leader of groups whose leader is unreachable or silent
        self._silent: dict[int, list[GroupId]] = {}  # node that is connected but silent -> groups that it led
        self._unanswered: dict[int, list[GroupId]] = {}  # the same for nodes that are not silent, but do not respond to us
        self._ended: set[int] = set()  # nodes whose process has ended, until they report a leadership again
        self._reported: set[int] = set()  # leaders that only other nodes reach
        self._listeners: list[Callable[[GroupId], None]] = []
        self.version = 0

    def leader_of(self, group: GroupId) -> tuple[int, int]:
        """Return (broker id, leader epoch), -1 if unknown."""
        known = self._groups.get(group, _UNKNOWN)
        return known.leader, known.term

    def last_leader_of(self, group: GroupId) -> tuple[int, int]:
        """Like `leader_of`, but also a leader that this node does not reach."""
        known = self._groups.get(group, _UNKNOWN)
        return self._gone.get(group, known.leader), known.term

    def isr_of(self, group: GroupId) -> Sequence[int]:
        return self._groups.get(group, _UNKNOWN).isr

    def others_in_sync(self, group: GroupId) -> Sequence[int]:
        """The isr without this node, () while no leader is known."""
        known = self._groups.get(group, _UNKNOWN)
        return () if known.leader == NO_LEADER else tuple(node for node in known.isr if node != self._node_id)

    def had_leader(self, group: GroupId) -> bool:
        """Whether a leader of the group has ever been known."""
        known = self._groups.get(group, _UNKNOWN)
        return known.leader != NO_LEADER or bool(known.isr) or group in self._gone

    def expects_leader(self, group: GroupId) -> bool:
        """Whether a leader is likely to be known in a moment: the first one, or the successor of one that hands over."""
        return group in self._changing or not self.had_leader(group)

    def stop_expecting(self, group: GroupId) -> None:
        """The change of leader takes too long to wait for."""
        self._changing.discard(group)

    def add_listener(self, listener: Callable[[GroupId], None]) -> None:
        """Call `listener(group)` after each change."""
        self._listeners.append(listener)

    def set(self, group: GroupId, term: int, leader: int, isr: Iterable[int] | None = None) -> bool:
        """Store what this node's own replica of `group` knows. `leader` -1 = unknown. `isr` is given only if this node leads. Returns whether
        something changed."""
        known = self._groups.get(group, _UNKNOWN)
        if term < known.term:
            return False
        if leader == NO_LEADER:
            if term > known.term and known.leader != NO_LEADER:
                self._changing.add(group)
            if known.leader == self._node_id:  # we stepped down: the term no longer has a leader
                return self._put(group, _Leadership(term, NO_LEADER, known.isr))
            # Our replica lost contact with its leader. In the same term the leader's own reports still count.
            return term > known.term and self._put(group, _Leadership(term, NO_LEADER, known.isr))
        return self._learn(group, known, term, leader, None if isr is None else tuple(isr))

    def observe(self, source: int, news: LeaderNews) -> None:
        """Store a report of node `source` about a group that it leads, or no longer leads."""
        self._ended.discard(source)
        self._silent.pop(source, None)  # a new session ends the silence without `node_heard`
        known = self._groups.get(news.group, _UNKNOWN)
        if news.leader == NO_LEADER:
            if self._gone.get(news.group) == source and known.term <= news.term:
                del self._gone[news.group]  # it must not be restored
            if known.leader == source and known.term <= news.term:
                self._changing.add(news.group)
                self._put(news.group, known._replace(leader=NO_LEADER))
        elif news.term >= known.term:
            self._learn(news.group, known, news.term, source, tuple(news.isr))

    def _learn(self, group: GroupId, known: _Leadership, term: int, leader: int, isr: tuple[int, ...] | None) -> bool:
        if term == known.term and leader != known.leader:
            former = known.leader if known.leader != NO_LEADER else self._gone.get(group, leader)
            if former != leader:
                return False  # a term has only one leader: the report is stale or wrong
        return self._put(group, _Leadership(term, leader, known.isr if isr is None else isr))

    def node_gone(self, node: int) -> None:
        """The node is unreachable: its groups have no leader for clients."""
        self._silent.pop(node, None)
        self._unanswered.pop(node, None)
        self._ended.add(node)
        self._hide(node)

    def node_silent(self, node: int) -> None:
        """The node is connected but silent. It may still lead, until the other replicas elect a new leader."""
        self._silent[node] = self._unanswered.pop(node, []) + self._hide(node)

    def node_heard(self, node: int) -> None:
        """The silent node responds again: it still leads its groups, unless another leader is known."""
        self._restore(node, self._silent.pop(node, ()))

    def node_responds(self, node: int) -> None:
        """The node responds to us again, after a `report`. It announces a leadership only once, so those that the report has ended are restored."""
        self._restore(node, self._unanswered.pop(node, ()))

    def _restore(self, node: int, groups: Iterable[GroupId]) -> None:
        for group in groups:
            known = self._groups.get(group, _UNKNOWN)
            if known.leader == NO_LEADER and self._gone.get(group) == node:
                self._put(group, _Leadership(known.term, node, known.isr))

    def led_by(self, node: int) -> dict[GroupId, int]:
        """Return the groups that `node` leads, with their terms."""
        return {group: known.term for group, known in self._groups.items() if known.leader == node}

    def report(self, node: int, led: Mapping[GroupId, int]) -> None:
        """Store the groups that `node`, which this node cannot reach, leads according to a third node. Empty if no node reaches it."""
        for group, term in led.items():
            known = self._groups.get(group, _UNKNOWN)
            if term > known.term or (term == known.term and known.leader == NO_LEADER and self._gone.get(group, node) == node):
                self._put(group, _Leadership(term, node, known.isr))
        if node in self._reported or not led:
            ended = [group for group in self.led_by(node) if group not in led]
            self._hide(node, ended)
            if node in self._silent:
                self._silent[node] += ended
            elif node not in self._ended:
                self._unanswered.setdefault(node, []).extend(ended)
        (self._reported.add if led else self._reported.discard)(node)

    def _hide(self, node: int, groups: Iterable[GroupId] | None = None) -> list[GroupId]:
        groups = list(self.led_by(node) if groups is None else groups)
        for group in groups:
            known = self._groups[group]
            self._put(group, _Leadership(known.term, NO_LEADER, known.isr))
            self._gone[group] = node
        return groups

    def remove(self, group: GroupId) -> None:
        """Forget a group whose topic was deleted."""
        self._changing.discard(group)
        self._gone.pop(group, None)
        if self._groups.pop(group, None) is not None:
            self._changed(group)

    def _put(self, group: GroupId, new: _Leadership) -> bool:
        if self._groups.get(group) == new:
            return False
        self._gone.pop(group, None)
        if new.leader != NO_LEADER:
            self._changing.discard(group)
        self._groups[group] = new
        self._changed(group)
        return True

    def _changed(self, group: GroupId) -> None:
        self.version += 1
        for listener in tuple(self._listeners):
            listener(group)
