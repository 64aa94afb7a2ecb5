"""Proposes the commands of a partition's leader, and reports what became of each (docs/adr/0099).

Every command enters the log through this queue. `broker.partition.state` has their formats, and `Partition.apply` their effects. Loop thread only.

A command is APPLIED only if the entry at its index has the term in which it was proposed. It is NOT_APPENDED only if Raft has never seen it: an
entry that is truncated here may exist on another replica and be committed later (Raft, figure 8).
"""

from __future__ import annotations

from functools import partial

import crc32c

from broker.partition.api import CommandDone, CommandResult, MakeCommand
from broker.partition.state import Command, encode_command
from raft.api import Group, Proposal
from wal.entry import Entry, EntryKind

_NOT_LEADING = -1


class _Request:
    """One command and those who wait for it. `result` is what they will get if nothing else happens."""

    __slots__ = ("callbacks", "make", "result")

    def __init__(self, make: MakeCommand) -> None:
        self.make = make
        self.callbacks: list[CommandDone] = []
        self.result = CommandResult.NOT_APPENDED

    def finish(self) -> None:
        for done in self.callbacks:
            done(self.result)


class CommandQueue:
    """The commands of one replica. `waiting`: not made yet, in the order of arrival. `proposed`: passed to Raft, by the index of their entry.

    Invariants: both are empty unless this replica leads. A request is removed before its callbacks run, so they may propose again.
    A function waits at most once, however many callers ask for it. The driver limits the uncommitted entries, and with them `proposed`.
    """

    __slots__ = ("_term", "group", "proposed", "waiting")

    group: Group

    def __init__(self) -> None:
        self._term = _NOT_LEADING
        self.waiting: list[_Request] = []
        self.proposed: dict[int, _Request] = {}

    def lead(self) -> None:
        self._term = self.group.term

    def propose(self, command: Command | MakeCommand, done: CommandDone | None = None) -> None:
        """See `broker.partition.api.Partition.propose`."""
        if self._term == _NOT_LEADING or not self.group.serving:
            if done is not None:
                done(CommandResult.NOT_APPENDED)
            return
        request = self._request_for(command if callable(command) else partial(encode_command, command))
        if done is not None:
            request.callbacks.append(done)
        self.group.mark_dirty()

    def _request_for(self, make: MakeCommand) -> _Request:
        for request in self.waiting:
            if request.make == make:
                return request
        request = _Request(make)
        self.waiting.append(request)
        return request

    def collect(self) -> Proposal | None:
        """Make the first waiting command. The caller must pass it to Raft at once, because it is expected at the next index."""
        index = self.group.log.last_index + 1
        lost = self.proposed.pop(index, None)  # Raft has refused or truncated it
        if lost is not None:
            lost.finish()
        if not self.waiting:
            return None
        request = self.waiting.pop(0)
        payload = request.make()
        if payload is None:
            request.result = CommandResult.OBSOLETE
            request.finish()
            return None
        request.result = CommandResult.UNKNOWN
        self.proposed[index] = request
        return Proposal(EntryKind.COMMAND, (payload,), len(payload), crc32c.crc32c(payload), 0)

    def note_applied(self, entry: Entry, acted: bool) -> None:
        """Record the result of a command, which any leader may have proposed. `acted`: it was not ignored."""
        request = self.proposed.get(entry.index)
        if request is not None and entry.term == self._term:
            request.result = CommandResult.APPLIED if acted else CommandResult.OBSOLETE

    def answer(self, applied_index: int) -> None:
        """Report the results up to `applied_index`. Call it when the partition's state is consistent."""
        due = [index for index in self.proposed if index <= applied_index]
        for request in [self.proposed.pop(index) for index in due]:
            request.finish()

    def depose(self) -> None:
        """Stop leading, and report all results. The partition may also have been closed."""
        self._term = _NOT_LEADING
        requests = [*self.proposed.values(), *self.waiting]
        self.proposed.clear()
        self.waiting.clear()
        for request in requests:
            request.finish()
