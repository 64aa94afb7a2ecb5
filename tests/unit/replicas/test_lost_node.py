"""`remove-lost-node`: groups of two voters continue with the surviving one."""

from __future__ import annotations

from random import Random

from crc32c import crc32c

from broker.metadata.records import BrokerUnregistered, decode_records
from broker.replicas.lost_node import remove_lost_node
from raft.core.membership import Membership, decode, encode, simple
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.wal.helpers import SMALL
from wal.entry import META_GROUP, META_TOPIC, Entry, EntryKind, group_id
from wal.logs.store import WalStore

GROUP = group_id(b"t" * 16, 0)


def opened(fs: MemoryFileSystem) -> WalStore:
    return WalStore.open(fs, "/d", SMALL)


def new_store(*configurations: Membership, group: bytes = GROUP) -> tuple[MemoryFileSystem, WalStore]:
    """The log of node 1 with one group: each of `configurations`, followed by a record. Only the first is committed."""
    fs = MemoryFileSystem(Random(1))
    fs.mkdir("/")
    store = opened(fs)
    log = store.create_group(group, META_TOPIC if group == META_GROUP else "t", encode(configurations[0]))  # type: ignore[arg-type]
    log.save_hard_state(4, 2)
    for membership in configurations[1:]:
        add(log, EntryKind.CONFIGURATION, encode(membership), 0)
    add(log, EntryKind.DATA, b"acknowledged", 1)
    return fs, store


def add(log, kind: EntryKind, payload: bytes, records: int) -> None:  # type: ignore[no-untyped-def]
    log.append([Entry(4, log.last_index + 1, kind, (payload,), len(payload), crc32c(payload), log.next_offset, records)])


def test_the_survivor_becomes_the_only_voter_and_keeps_acknowledged_records() -> None:
    fs, store = new_store(simple([1, 2], [3]))
    assert remove_lost_node(store, 1, 2) == [("t-0", "")]
    store.close()
    log = opened(fs).groups[GROUP]
    assert decode(log.configurations[-1][1]) == simple([1], [3])
    assert (log.hard_state.term, log.last_term) == (5, 5)  # a higher term than the lost node can have
    found = log.memory_slice(1, 1 << 20)
    assert found is not None and found[0].payload() == b"acknowledged"


def test_the_lost_broker_is_unregistered() -> None:
    _, store = new_store(simple([1, 2]), group=META_GROUP)
    assert remove_lost_node(store, 1, 2) == [("__meta-0", "")]
    found = store.groups[META_GROUP].memory_slice(3, 1 << 20)
    assert found is not None and decode_records(found[0].payload()) == (BrokerUnregistered(2),)


def test_groups_with_other_voters_are_not_changed() -> None:
    for configurations, why in (
        ([simple([1, 2, 3])], "works while a majority of them is running"),
        ([simple([1, 2, 3]), simple([1, 2])], "works while a majority of them is running"),  # the removal of 3 may never have been committed
        ([simple([2], [1])], "node 1 is not among its voters [2]"),
        ([Membership(frozenset([1, 2]), frozenset(), frozenset([1, 3]))], "its other voter is on another node, of [1, 3]"),
    ):
        _, store = new_store(*configurations)
        log = store.groups[GROUP]
        before = (log.last_index, log.hard_state)
        ((name, kept),) = remove_lost_node(store, 1, 2)
        assert name == "t-0" and why in kept
        assert (log.last_index, log.hard_state) == before
    _, store = new_store(simple([1, 3]))
    assert remove_lost_node(store, 1, 2) == []


def test_a_group_with_a_damaged_replica_is_not_changed() -> None:
    _, store = new_store(simple([1, 2]))
    store.groups[GROUP].quarantine("a flipped bit")
    assert remove_lost_node(store, 1, 2) == [("t-0", "its replica here is damaged: a flipped bit")]
