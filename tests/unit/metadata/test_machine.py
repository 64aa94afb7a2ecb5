"""Order of metadata operations, results, loss of leadership, snapshots."""

from __future__ import annotations

import logging

import pytest

from broker.metadata.image import MetadataImage
from broker.metadata.operations import machine as machine_module
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import AllocateProducerIds, CreateCluster, CreateTopics, DeleteTopics, NewTopic, TopicKey
from broker.metadata.records import decode_records, encode_records
from chronik._base.errors import InvariantError
from chronik._kafka.errors import ErrorCode
from tests.unit.metadata.support import MAX_BYTES, Replica, leading, topic_id
from wal.entry import Entry, EntryKind


def create(name: str, number: int, partitions: int = 1) -> CreateTopics:
    return CreateTopics((NewTopic(name, partitions, 1, topic_id=topic_id(number)),))


def test_operations_of_a_batch_see_each_other_and_share_an_entry() -> None:
    replica = leading()
    first, second = replica.submit(create("a", 1)), replica.submit(create("a", 2))
    third = replica.submit(DeleteTopics((TopicKey("a"),)))
    before = len(replica.log)
    commit = replica.propose()
    assert commit is not None
    assert not first and not second and not third  # no result before the records are committed
    commit()
    assert len(replica.log) == before + 1
    assert first[0][0].items[0].error == 0
    assert second[0][0].items[0].error == ErrorCode.TOPIC_ALREADY_EXISTS
    assert second[0][0].items[0].message == "Topic 'a' already exists."
    assert third[0][0].items[0].error == 0
    assert {version for _, version in (first[0], second[0], third[0])} == {replica.machine.image.version}
    assert "a" not in replica.machine.image.topics


def test_next_batch_waits_for_the_one_in_flight() -> None:
    replica = leading()
    replica.submit(create("a", 1))
    commit = replica.propose()
    late = replica.submit(create("a", 2))
    assert replica.machine.collect(MAX_BYTES) is None
    dirty = replica.group.dirty
    assert commit is not None
    commit()
    assert replica.group.dirty == dirty + 1  # proposes the operations that were queued meanwhile
    replica.settle()
    assert late[0][0].items[0].error == ErrorCode.TOPIC_ALREADY_EXISTS


def test_leadership_loss_makes_the_entry_unknown_and_drops_the_queue() -> None:
    replica = leading()
    in_flight = replica.submit(create("a", 1))
    refused = replica.submit(DeleteTopics((TopicKey("nothing"),)))  # same entry, but needs no record
    assert replica.propose() is not None
    queued = replica.submit(create("b", 2))
    replica.machine.on_leadership(False)
    assert in_flight[0][0].error == ErrorCode.REQUEST_TIMED_OUT
    assert refused[0][0].error == ErrorCode.NOT_CONTROLLER
    assert queued[0][0].error == ErrorCode.NOT_CONTROLLER
    assert replica.submit(create("c", 3))[0][0].error == ErrorCode.NOT_CONTROLLER
    assert replica.machine.collect(MAX_BYTES) is None


def test_truncated_entry_is_not_mistaken_for_a_later_one() -> None:
    replica = leading()
    lost = replica.submit(create("a", 1))
    replica.propose()
    replica.machine.on_leadership(False)
    replica.commit_noop()
    replica.machine.on_leadership(True)
    found = replica.run(create("a", 2))
    assert found.items[0].error == 0
    assert len(lost) == 1


def test_retried_request_gets_the_first_result() -> None:
    replica = leading()
    request = b"r" * 16
    first = replica.run(create("a", 1), request)
    records = sum(entry.record_count for entry in replica.log)
    assert replica.run(create("a", 2), request) == first
    assert replica.run(DeleteTopics((TopicKey("a"),)), b"d" * 16).items[0].error == 0
    assert replica.run(DeleteTopics((TopicKey("a"),)), b"d" * 16).items[0].error == 0
    assert replica.run(DeleteTopics((TopicKey("a"),)), b"e" * 16).items[0].error == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert records == sum(entry.record_count for entry in replica.log) - 2  # the deletion and its answer


def test_retry_in_the_same_batch_is_recognised() -> None:
    replica = leading()
    answers = [replica.submit(AllocateProducerIds(), b"r" * 16) for _ in range(2)]
    replica.settle()
    assert [a[0][0].value for a in answers] == [0, 0]
    assert replica.machine.image.next_producer_id == 1000


def test_number_of_remembered_results_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("broker.metadata.builder.REMEMBERED_ANSWERS_MAX", 3)
    replica = leading()
    for number in range(5):
        replica.run(AllocateProducerIds(), bytes((number,)) * 16)
    assert list(replica.machine.image.answers) == [bytes((number,)) * 16 for number in (2, 3, 4)]


def test_size_of_remembered_results_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    replica = leading()
    for number in range(3):
        replica.run(AllocateProducerIds(), bytes((number,)) * 16)
    size = max(map(len, replica.machine.image.answers.values()))
    monkeypatch.setattr("broker.metadata.builder.REMEMBERED_ANSWERS_MAX_BYTES", 2 * size)
    replica.run(AllocateProducerIds(), b"\3" * 16)
    assert list(replica.machine.image.answers) == [b"\2" * 16, b"\3" * 16]
    monkeypatch.setattr("broker.metadata.builder.REMEMBERED_ANSWERS_MAX_BYTES", 0)
    replica.run(AllocateProducerIds(), b"\4" * 16)
    assert list(replica.machine.image.answers) == [b"\4" * 16], "the newest stays"


def test_result_without_records_requires_a_valid_lease() -> None:
    replica = leading()
    replica.group.lease = False
    answers = replica.submit(DeleteTopics((TopicKey("nothing"),)))
    assert replica.propose() is None
    assert answers[0][0].error == ErrorCode.NOT_CONTROLLER


def test_cancelled_operation_does_not_run() -> None:
    replica = leading()
    answers: list[int] = []
    pending = machine_module.PendingOperation(create("a", 1), lambda result, _: answers.append(result.error))
    replica.machine.submit(pending)
    pending.cancelled = True
    assert replica.propose() is None
    assert answers == [ErrorCode.REQUEST_TIMED_OUT]
    assert "a" not in replica.machine.image.topics


def test_queue_length_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine_module, "QUEUED_OPERATIONS_MAX", 2)
    replica = leading()
    replica.submit(create("a", 1))
    replica.submit(create("b", 2))
    assert replica.submit(create("c", 3))[0][0].error == ErrorCode.THROTTLING_QUOTA_EXCEEDED


def test_entry_size_is_limited_and_the_rest_goes_into_the_next() -> None:
    replica = leading()
    answers = [replica.submit(create(f"t{number}", number, 20)) for number in range(4)]
    sizes = []
    while (proposal := replica.machine.collect(400)) is not None:
        sizes.append(proposal.size)
        replica._commit(proposal.kind, proposal.chunks, proposal.size, proposal.payload_crc, proposal.record_count)  # type: ignore[arg-type]
    assert len(sizes) > 1 and max(sizes) <= 400
    assert all(answer[0][0].items[0].error == 0 for answer in answers)
    too_large = replica.submit(create("huge", 9, 2000))
    assert replica.machine.collect(400) is None
    assert too_large[0][0].error == ErrorCode.INVALID_REQUEST and "split it" in too_large[0][0].message


def test_unexpected_error_fails_only_its_operation(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    def fail(self: DeleteTopics, draft: Draft) -> OperationResult:
        AllocateProducerIds().execute(draft)
        raise ZeroDivisionError

    monkeypatch.setattr(DeleteTopics, "execute", fail)
    replica = leading()
    before, broken, after = replica.submit(create("a", 1)), replica.submit(DeleteTopics(())), replica.submit(create("a", 2))
    with caplog.at_level(logging.ERROR):
        replica.settle()
    assert before[0][0].items[0].error == 0
    assert broken[0][0].error == ErrorCode.UNKNOWN_SERVER_ERROR
    assert after[0][0].items[0].error == ErrorCode.TOPIC_ALREADY_EXISTS
    assert replica.machine.image.next_producer_id == 0
    assert "ZeroDivisionError" in caplog.text


def test_listeners_see_old_and_new_and_old_does_not_change() -> None:
    replica = leading()
    seen: list[tuple[MetadataImage, MetadataImage]] = []
    replica.machine.add_listener(lambda old, new: seen.append((old, new)))
    replica.run(create("a", 1))
    replica.run(DeleteTopics((TopicKey("a"),)))
    (old, new), (again, last) = seen
    assert "a" not in old.topics and "a" in new.topics and again is new and "a" not in last.topics
    assert old.brokers is new.brokers  # unchanged parts are shared


def test_record_count_gives_meta_offsets() -> None:
    replica = Replica()
    replica.lead()
    replica.submit(CreateCluster("c"), b"r" * 16)
    proposal = replica.machine.collect(MAX_BYTES)
    assert proposal is not None
    assert proposal.record_count == len(decode_records(proposal.chunks[0])) == 2
    assert proposal.size == len(proposal.chunks[0])


def test_restore_and_install_give_the_same_image() -> None:
    replica = leading()
    replica.run(create("a", 1, 3), b"r" * 16)
    replica.run(create("b", 2, 3))
    replica.run(DeleteTopics((TopicKey("b"),)))
    replica.commit_noop()
    state = replica.machine.capture()
    assert state is not None
    restored, installed = MetadataMachine(), MetadataMachine()
    assert restored.restore(state) == state.index == replica.machine.applied_index
    installed.install(state.index, state.data)
    assert restored.image == installed.image == replica.machine.image
    assert installed.applied_index == replica.machine.applied_index
    assert replica.machine.snapshot() is state.data  # encoded once per version
    with pytest.raises(InvariantError, match="not newer"):
        installed.install(state.index, state.data)
    assert MetadataMachine().restore(None) == 0 and MetadataMachine().capture() is None


def test_entries_must_come_in_order() -> None:
    machine = MetadataMachine()
    with pytest.raises(InvariantError, match="entry 2 applied after 0"):
        machine.apply([Entry(1, 2, EntryKind.NOOP, (), 0, 0)])


@pytest.mark.parametrize("payload", [b"", b"\x02\x90", b"\x01\x91\x81\xa4type\xa3New", b"\x01\xc1"])
def test_unknown_records_stop_the_node(payload: bytes) -> None:
    with pytest.raises(InvariantError, match="start the version that wrote it"):
        MetadataMachine().apply([Entry(1, 1, EntryKind.DATA, (payload,), len(payload), 0, 0, 1)])
    with pytest.raises(InvariantError, match="start the version that wrote it"):
        MetadataMachine().install(1, b"\x09" + payload + bytes(20))


def test_unknown_field_is_skipped_and_missing_one_has_its_default() -> None:
    import msgspec

    payload = encode_records(()).replace(b"\xdd\x00\x00\x00\x00", b"\xdd\x00\x00\x00\x01")
    payload += msgspec.msgpack.encode({"type": "BrokerRegistered", "node_id": 1, "host": "h", "port": 1, "raft_address": "a", "colour": [1]})
    (record,) = decode_records(payload)
    assert record.generation == 0  # type: ignore[union-attr]


def test_refused_entry_is_proposed_again() -> None:
    """A group refuses entries while it transfers leadership, and may keep leading if the transfer fails."""
    replica = leading()
    answers = [replica.submit(create("a", 1)), replica.submit(create("b", 2))]
    assert replica.machine.collect(MAX_BYTES) is not None  # refused: the log does not get it
    dirty = replica.group.dirty
    replica.machine.on_progress()
    assert replica.group.dirty == dirty + 1
    answers.append(replica.submit(create("a", 3)))
    replica.settle()
    assert [answer[0][0].items[0].error for answer in answers] == [0, 0, ErrorCode.TOPIC_ALREADY_EXISTS]


def test_entry_replaced_by_another_one_has_no_effect() -> None:
    replica = leading()
    answers = replica.submit(create("a", 1))
    assert replica.machine.collect(MAX_BYTES) is not None
    replica.commit_noop()  # a configuration entry, say
    assert answers[0][0].error == ErrorCode.NOT_CONTROLLER
    assert replica.run(create("a", 2)).items[0].error == 0


def test_expensive_operations_are_spread_over_several_turns() -> None:
    """Each may place thousands of replicas, and every client can send one."""
    replica = leading()
    creations = [CreateTopics((NewTopic(f"t{n}", 400, 1, topic_id=topic_id(n)),), validate_only=True) for n in range(10)]
    answers = [replica.submit(operation) for operation in creations]
    turns = 0
    while not all(answers):
        before, dirty = sum(map(len, answers)), replica.group.dirty
        assert replica.machine.collect(MAX_BYTES) is None
        assert 0 < sum(map(len, answers)) - before <= 3
        assert all(answers) or replica.group.dirty == dirty + 1, "the next turn continues"
        turns += 1
    assert turns == 4 and all(result.error == 0 for ((result, _),) in answers)
