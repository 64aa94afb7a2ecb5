"""Sends the start of a partition's log to a follower that needs deleted entries, and installs it there.

Each log begins with the state of its partition. The leader reads that state and sends it as the frame that is on disk. The follower replaces its log
and its state by it, and continues with ordinary appends. Both sides keep it in memory: a crash leaves no files behind.

The transfer is that of Raft snapshots (`raft.transport.snapshot`), which `__meta` uses for its files. `Source` and `Receiver` are called on its
thread, everything else on the loop thread.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Any

from broker.metadata.replication.group import SendSnapshot
from broker.metadata.replication.snapshots import SnapshotFiles
from broker.partition.observer import join_state, split_state
from broker.partition.state import without_aborted
from chronik._base.errors import DamageError, TemporaryError
from raft.core.membership import decode, encode
from raft.core.replica_id import node_of
from raft.driver import Driver
from raft.group import RaftGroup
from wal.api import AppliedState, StartState
from wal.entry import META_GROUP, Buffer, GroupId
from wal.frame import BadFrame, pack_state, read_state

log = logging.getLogger("chronik_raft")

SENDING_MAX = 16
"""States that are read or sent at the same time. Other followers have to wait."""
RECEIVING_BYTES_MAX = 64 << 20
"""Size of the states that are received at the same time; a single one may be larger."""
STATE_BYTES_MAX = 1 << 30
"""Guards the memory against a wrong size. The limits of producers and coordinators keep a real state far below it."""


class StateReader:
    """A state to send. Implements `raft.transport.snapshot.SnapshotReader`."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self.size = len(data)

    def read(self, position: int, length: int) -> bytes:
        return self._data[position : position + length]

    def close(self) -> None: ...


class StateWriter:
    """A state that is being received. Implements `raft.transport.snapshot.SnapshotWriter`."""

    def __init__(self, receiver: Receiver, group_id: GroupId, size: int) -> None:
        self._receiver = receiver
        self._group_id = group_id
        self._data = bytearray()
        self.size = size

    def write(self, position: int, data: Buffer) -> None:
        self._data += data

    def finish(self) -> str:
        """Check the state. There is no file, so no path to return: the state becomes durable when it is installed."""
        receiver, group_id = self._receiver, self._group_id
        receiver.writers.discard(self)
        if group_id not in receiver.groups:
            raise TemporaryError("the replica was closed meanwhile")  # nobody would take the state out of memory
        try:
            found = read_state(self._data, group_id)
        except BadFrame as error:
            raise DamageError(f"the received state is damaged: {error}") from error
        known = receiver.states.get(group_id)
        if known is None or known.index < found.index:
            receiver.states[group_id] = found
        return ""

    def abort(self) -> None:
        self._receiver.writers.discard(self)


class Source:
    """Implements `raft.transport.snapshot.SnapshotSource` for all groups. `states`: those to send."""

    def __init__(self, meta: SnapshotFiles) -> None:
        self._meta = meta
        self.states: dict[GroupId, StartState] = {}

    def open(self, group: GroupId, index: int, term: int) -> Any:
        if group == META_GROUP:
            return self._meta.source.open(group, index, term)
        state = self.states.get(group)
        if state is None:
            raise DamageError(f"there is no state of group {group.hex()} to send")
        # Segments of earlier releases begin with all aborted transactions before them.
        own, observed = split_state(state.data)
        own = without_aborted(own)
        return StateReader(pack_state(state._replace(data=join_state(own, observed) if observed else own), group))


class Receiver:
    """Implements `raft.transport.snapshot.SnapshotReceiver` for all groups. `states`: received, but not installed yet."""

    def __init__(self, meta: SnapshotFiles, groups: Mapping[GroupId, RaftGroup]) -> None:
        """`groups`: those that are open on this node."""
        self._meta = meta
        self.groups = groups
        self.writers: set[StateWriter] = set()
        self.states: dict[GroupId, StartState] = {}

    def open(self, group: GroupId, index: int, term: int, size: int) -> Any:
        if group == META_GROUP:
            return self._meta.receiver.open(group, index, term, size)
        if group not in self.groups:
            raise TemporaryError("this node does not have the replica yet: retry later")  # the leader would wait for its installation forever
        if size > STATE_BYTES_MAX:
            raise DamageError(f"a state of {size} bytes exceeds the limit of {STATE_BYTES_MAX}: upgrade the node that sends it")
        others = sum(writer.size for writer in self.writers)
        if others and others + size > RECEIVING_BYTES_MAX:
            raise TemporaryError(f"{others} bytes of other partitions are being received: retry later")
        writer = StateWriter(self, group, size)
        self.writers.add(writer)
        return writer


def keep_member(configuration: bytes, replica: int) -> bytes:
    """`configuration` with `replica`, as a learner if it is missing.

    A new replica may receive a configuration from before it was added. It is identified by the configurations in its log: after a crash it would
    return under the id of its predecessor, and vote although the predecessor's entries are lost.
    """
    membership = decode(configuration)
    return configuration if replica in membership.members else encode(membership._replace(learners=membership.learners | {replica}))


class LogStarts:
    """One per node. Invariant: a state is in `source` only while it is being sent."""

    def __init__(self, driver: Driver, meta: SnapshotFiles, send: SendSnapshot) -> None:
        """`meta`: snapshots of `__meta`, which use the same transfers."""
        self._driver = driver
        self._send = send
        self._busy: set[GroupId] = set()
        self.source = Source(meta)
        self.receiver = Receiver(meta, driver.groups)

    def send(self, group: RaftGroup, replica: int) -> None:
        """Send the start of our log to `replica`. If that is not possible now, the Raft core requests it again later."""
        group_id = group.group_id
        if group_id in self._busy or len(self._busy) >= SENDING_MAX:
            group.core.report_snapshot(replica, False)
            return
        self._busy.add(group_id)
        job = group.log.start_state_job()

        def done(ok: bool) -> None:
            self._busy.discard(group_id)
            self.source.states.pop(group_id, None)
            if self._driver.is_open(group):
                group.core.report_snapshot(replica, ok)
                group.touch()

        def state_read(error: BaseException | None) -> None:
            found = job.found
            if error is not None or found is None or not self._driver.is_open(group):
                if error is not None:
                    log.error("%s: reading the start of the log for node %d failed: %s", group.name, node_of(replica), error)
                done(False)
                return
            self.source.states[group_id] = found
            self._send(node_of(replica), group_id, found.index, found.term, done)

        group.read(job, state_read, for_follower=True)

    def install(self, group: RaftGroup, index: int) -> None:
        """Replace log and state of `group` by the received state, unless the log holds all of it already. `index`: as announced by the sender."""
        found = self.receiver.states.pop(group.group_id, None)
        if found is None or group.log.quarantined:
            group.refuse_snapshot(index)  # another leader's state was installed meanwhile, or this replica will be rebuilt
            return
        configuration = keep_member(found.configuration, group.core.replica)
        if group.install_snapshot(found.index, found.term, configuration, found.next_offset, found.data):
            group.log.start_segment(AppliedState(found.index, found.data))

    def forget(self, group_id: GroupId) -> None:
        """The replica is closed."""
        self.receiver.states.pop(group_id, None)
