"""`__meta` and the coordinators go on while an entry of a partition waits for disk space."""

from dataclasses import replace

import pytest

from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.driver import DriverSettings
from tests.unit.raft.stage import Machine, Stage
from tests.unit.wal.helpers import SMALL, add, make_entry
from wal.entry import META_GROUP, group_id


def test_meta_proposes_one_entry_at_a_time_above_the_limit():
    stage, machine = Stage(DriverSettings(max_uncommitted_bytes=50)), Machine()
    meta = stage.driver.open_group(stage.store.create_group(META_GROUP, "__meta", encode(simple((1, 2, 3)))), machine, 1, stage.owner)
    stage.lead()
    stage.lead(meta)
    for payload in (bytes(100), b"waits"):
        stage.propose(payload)
        stage.settle()
    for payload in (b"first", b"second"):
        machine.waiting.append(payload)
        meta.mark_dirty()
        stage.settle()
    assert machine.waiting == [b"second"]
    stage.respond(2, Message(MessageType.APPEND_RESPONSE, 2, 1, meta.term, meta.log.last_index, meta.term), group=META_GROUP)
    stage.settle()
    assert (machine.applied, machine.waiting, stage.machine.waiting) == ([b"first"], [], [b"waits"])


def test_a_follower_takes_further_messages_while_it_has_memory():
    stage = Stage()
    log, peer = stage.store.create_group(group_id(b"o" * 16, 0), "other", b"voters"), stage.driver.peers[2]
    stage.driver.context.schedule_turn()
    stage.settle()
    stage.store.note_no_space(0)
    add(log, 1, SMALL.ordinary_bytes_max + 4)
    for number, limit_bytes in ((1, stage.store.memory_bytes), (2, 0)):
        peer.data_seen, stage.store.memory_limit_bytes = number, limit_bytes
        stage.driver.flushing.start()
        assert (peer.data_flushed, log.flushed_index) == (1, 0)


@pytest.mark.parametrize(
    ("is_essential", "memory_used", "is_appended"),
    [(False, 0.9, True), (False, 1.1, False), (True, 1.1, True), (True, 1.3, False)],
)
@pytest.mark.parametrize("overhead_bytes_max", [SMALL.overhead_bytes_max, 1], ids=["large records", "small records"])
def test_a_full_follower_keeps_memory_for_essential_topics(is_essential, memory_used, is_appended, overhead_bytes_max):
    settings = DriverSettings(essential_topics=frozenset({"t" if is_essential else "other"}))
    stage = Stage(settings, replace(SMALL, overhead_bytes_max=overhead_bytes_max))
    stage.receive(2, Message(MessageType.APPEND, 2, 1, 1, entries=[make_entry(stage.log, bytes(1000))]))
    stage.settle()
    stage.store.note_no_space(0)
    add(stage.store.create_group(group_id(b"o" * 16, 0), "flooded", b"voters"), 20, 100)
    stage.store.memory_limit_bytes = int(stage.store.memory_bytes / memory_used)
    stage.receive(2, Message(MessageType.APPEND, 2, 1, 1, 1, 1, entries=[make_entry(stage.log)]))
    assert stage.log.last_index == (2 if is_appended else 1)
