"""`__meta` goes on while an entry of a partition waits for disk space."""

from raft.core.membership import encode, simple
from raft.core.message import Message, MessageType
from raft.driver import DriverSettings
from tests.unit.raft.stage import Machine, Stage
from tests.unit.wal.helpers import SMALL, add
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
