"""Runs the operations of the managed groups of one coordinator partition, and changes the kind of a group (ADR 77). Leader only.

A group in memory is ahead of the log: its operations do not wait for each other's records, but their responses do (`Outcome.chained`).
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import TypeVar

from broker.coordinator.groups.managed_group import ManagedGroup, StoredRecord, Surroundings
from broker.coordinator.groups.rebalance import Rebalancer
from broker.coordinator.groups.records import decode_managed_key, group_tombstone, is_managed_key, tombstones
from broker.coordinator.groups.state import GroupsState
from broker.coordinator.runtime.machine import Outcome, Write
from broker.coordinator.runtime.reader import Reader, RecordFormatError
from broker.coordinator.runtime.shard import Shard
from broker.io.timer_wheel import TimerWheel
from broker.metadata.levels import GROUP_KINDS
from chronik._kafka.errors import ErrorCode, KafkaError

log = logging.getLogger("chronik_cluster")

TIMER_RETRY_MS = 200
LARGE_GROUP_RECORDS, RECORDS_PER_PAUSE_MS = 100, 3
"""A large group pauses before it is loaded again. While writes fail, the retries of its members would leave time for nothing else."""
_VERSION_BYTES = 2

G = TypeVar("G", bound=ManagedGroup)
R = TypeVar("R")


class ManagedGroups:
    """`_unsettled`: operations of each group that have run and wait for their response. `_outdated`: groups that are loaded again when the last of
    those has ended; until then they refuse operations. Invariant: other groups are equal to their stored records plus those on the way."""

    __slots__ = ("_kinds", "_outdated", "_rebalancer", "_shard", "_state", "_surroundings", "_timers", "_unloaded", "_unsettled", "groups")

    def __init__(
        self, kinds: Sequence[type[ManagedGroup]], surroundings: Surroundings, state: GroupsState, rebalancer: Rebalancer, shard: Callable[[], Shard]
    ) -> None:
        self._kinds = {record_type: kind for kind in kinds for record_type in kind.record_types}
        self._surroundings = surroundings
        self._state = state
        self._rebalancer = rebalancer
        self._shard = shard
        self._timers = TimerWheel(surroundings.clock)
        self._unsettled: Counter[str] = Counter()
        self._unloaded: list[str] = []
        self._outdated: set[str] = set()
        self.groups: dict[str, ManagedGroup] = {}

    def lead(self) -> None:
        """Load all groups, a few in each turn of the event loop. Requests are refused until then."""
        self._unloaded = [group_id for group_id, entry in self._state.entries.items() if entry.managed is not None]
        self._load_some()

    def _load_some(self) -> None:
        records = 0
        while self._unloaded and records < LARGE_GROUP_RECORDS:
            group_id = self._unloaded.pop()
            records += len(self._stored(group_id))
            self.load(group_id)
        self._shard().loading = bool(self._unloaded)
        if self._unloaded:
            self._surroundings.clock.call_soon(self._load_some)

    def load(self, group_id: str) -> None:
        """Replace the group in memory by the stored one, if there is one."""
        self._drop(group_id)
        records = []
        for key, value in sorted(self._stored(group_id).items()):
            record_type, _, name = decode_managed_key(key)
            if record_type in self._kinds:
                records.append(StoredRecord(record_type, name or "", Reader(value, _VERSION_BYTES, flexible=True)))
        if not records:
            return
        group = self.groups[group_id] = self._kinds[records[0].record_type](group_id, self._surroundings, self._schedule)
        group.keys.update(self._stored(group_id))
        try:
            group.load(records)
        except RecordFormatError as error:
            self._drop(group_id)
            log.error("group %r: a stored record cannot be decoded, so its members must join again: %s", group_id[:100], error)

    def depose(self) -> None:
        self._unloaded.clear()
        for group_id in list(self.groups):
            self._drop(group_id)

    def on_tombstone(self, key: bytes) -> None:
        """Forget a group that was deleted or has expired."""
        if self.groups and is_managed_key(key):
            group_id = decode_managed_key(key).group
            if group_id not in self._unsettled and not self._stored(group_id):
                self._drop(group_id)

    def _stored(self, group_id: str) -> dict[bytes, bytes]:
        entry = self._state.entries.get(group_id)
        return entry.managed.values if entry is not None and entry.managed is not None else {}

    def _drop(self, group_id: str) -> None:
        if (group := self.groups.pop(group_id, None)) is not None:
            group.close()

    def get(self, kind: type[G], group_id: str) -> G:
        """Return a group for reading. Raises KafkaError(GROUP_ID_NOT_FOUND)."""
        group = self.groups.get(group_id)
        if isinstance(group, kind):
            return group
        if self._exists(group_id):
            raise kind.wrong_kind(group_id)
        raise KafkaError(ErrorCode.GROUP_ID_NOT_FOUND, f"Group {group_id[:255]} not found.")

    def _exists(self, group_id: str) -> bool:
        return group_id in self.groups or group_id in self._state.entries or group_id in self._rebalancer.groups

    def run(
        self,
        kind: type[G],
        group_id: str,
        action: Callable[[G], R],
        done: Callable[[R], None],
        failed: Callable[[KafkaError], None],
        create: bool = False,
        request_bytes: int = 0,
    ) -> None:
        """Run `action` when its turn comes. `done` gets its result when its records, and all earlier ones of the group, are applied.

        `create`: a missing group is created, and one of another kind is converted if possible.
        """
        begun = changes_kind = False

        def operation() -> Outcome[R]:
            nonlocal begun, changes_kind
            if group_id in self._outdated:
                raise KafkaError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
            known = self.groups.get(group_id)
            group = self._create(kind, group_id) if create and not isinstance(known, kind) else self.get(kind, group_id)
            begun = True
            self._unsettled[group_id] += 1
            try:
                response = action(group)
            except KafkaError:
                if group is known and not group.unwritten:
                    begun = False
                    self._settle(group_id)
                raise
            records, group.unwritten = group.unwritten, []
            changes_kind = group is not known or not group.keys
            if not group.keys:
                self._outdated.add(group_id)
            return Outcome(response, records, exclusive=changes_kind, growth_bytes=self._growth_bytes(group_id, records), chained=True)

        def end(lost: bool) -> None:
            nonlocal begun
            if begun:
                begun = False
                if lost:
                    self._outdated.add(group_id)
                self._settle(group_id)
                if changes_kind and self._shard().leading:
                    self._rebalancer.restore(group_id)

        def applied(response: R) -> None:
            end(lost=False)
            done(response)

        def refused(error: KafkaError) -> None:
            end(lost=True)
            failed(error)

        self._shard().submit(group_id, operation, applied, refused, shared=True, request_bytes=request_bytes)

    def submit(self, group: ManagedGroup, action: Callable[[], None], settled: Callable[[], None]) -> None:
        """Run an operation of a group's own. Call `settled` when its records are applied, or when it was refused before it began.

        If its records are lost, this object of the group never hears of it, and is replaced.
        """
        has_begun = False

        def operation(current: ManagedGroup) -> None:
            nonlocal has_begun
            if current is group:
                has_begun = True
                action()

        def failed(_: KafkaError) -> None:
            if not has_begun:
                settled()

        self.run(type(group), group.group_id, operation, lambda _: settled(), failed)

    def _growth_bytes(self, group_id: str, records: Sequence[Write]) -> int:
        stored = self._stored(group_id)
        return sum(max(0, len(value or b"") - len(stored[key])) if key in stored else len(key) + len(value or b"") for key, value, _ in records)

    def _settle(self, group_id: str) -> None:
        self._unsettled[group_id] -= 1
        if self._unsettled[group_id]:
            return
        del self._unsettled[group_id]
        if group_id not in self._outdated:
            return
        records = len(self._stored(group_id))
        if records < LARGE_GROUP_RECORDS:
            self._reload(group_id)
        else:
            self._timers.add(records // RECORDS_PER_PAUSE_MS, partial(self._reload, group_id))

    def _reload(self, group_id: str) -> None:
        self._outdated.remove(group_id)
        if self._shard().leading:
            self.load(group_id)

    def _create(self, kind: type[G], group_id: str) -> G:
        """Return a new group, whose first records delete what it replaces. Raises KafkaError."""
        if self._surroundings.image().feature_level < GROUP_KINDS:
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION, f"Not all nodes know {kind.group_type} groups; upgrade all nodes first.")
        other, classic = self.groups.get(group_id), self._rebalancer.find(group_id)
        if self._exists(group_id) and not kind.commits_offsets:
            raise kind.wrong_kind(group_id)
        if other is not None and not (other.commits_offsets and other.is_empty()):
            raise kind.wrong_kind(group_id)
        self._surroundings.check_room(group_id, 0)
        group = kind(group_id, self._surroundings, self._schedule)
        group.unwritten += tombstones(other.keys if other is not None else self._stored(group_id))
        if classic is not None:
            group.unwritten.append(group_tombstone(group_id))
            if classic.members:
                group.adopt(classic)
        self._drop(group_id)
        self.groups[group_id] = group
        return group

    def _schedule(self, group: ManagedGroup, delay_ms: int, action: Callable[[], None]) -> Callable[[], object]:
        fire = partial(self._fire, group, action)
        return partial(self._timers.add(delay_ms, fire).pop, fire, None)

    def _fire(self, group: ManagedGroup, action: Callable[[], None]) -> None:
        """`action` has no effect if its timer was cancelled meanwhile, or if it has run before."""

        def again(_: KafkaError) -> None:
            self._schedule(group, TIMER_RETRY_MS, action)

        if self.groups.get(group.group_id) is group:
            self.run(type(group), group.group_id, lambda _: action(), lambda _: None, again)
