"""TxnOffsetCommit (key 28): verified with the transaction coordinator, then committed by the group coordinator."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from broker.coordinator.groups.offsets import CommitRequest
from broker.coordinator.runtime.internal_topics import GROUPS_TOPIC
from broker.handlers import txn_offset_commit
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol._generated.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
)
from tests.unit.handlers.fakes import World


class Group:
    """Stands in for the group coordinator."""

    def __init__(self) -> None:
        self.commits: list[CommitRequest] = []
        self.refuse: KafkaError | None = None
        self.shard = self
        self.index = 0

    def commit(self, request: CommitRequest, done: Callable[[Any], None], failed: Callable[[KafkaError], None], request_bytes: int = 0) -> None:
        self.commits.append(request)
        if self.refuse is not None:
            failed(self.refuse)
        else:
            done(dict.fromkeys(request.offsets, ErrorCode.NONE))


@pytest.fixture
def group(world: World, monkeypatch: pytest.MonkeyPatch) -> Group:
    found = Group()
    monkeypatch.setattr(txn_offset_commit, "coordinator", lambda services, name: found)
    return found


@pytest.fixture
def world() -> World:
    world = World()
    world.broker.add_topic("events", 2)
    world.broker.add_topic(GROUPS_TOPIC, 1)
    return world


def gate(world: World, error: ErrorCode) -> list[tuple[Any, ...]]:
    asked: list[tuple[Any, ...]] = []
    partition: Any = world.broker.partitions.get(GROUPS_TOPIC, 0)

    def enter(transactional_id: str, producer: tuple[int, int], add: bool, then: Callable[[ErrorCode, str, Any], None]) -> None:
        asked.append((transactional_id, producer, add))
        then(error, "", None)

    partition.enter_transaction = enter
    return asked


def request(version: int) -> TxnOffsetCommitRequest:
    partitions = [TxnOffsetCommitRequestPartition(partition_index=index, committed_offset=7, committed_metadata=None) for index in (0, 9)]
    topics = [TxnOffsetCommitRequestTopic(name="events", topic_id=b"events".ljust(16, b"\0"), partitions=partitions)]
    made = TxnOffsetCommitRequest(transactional_id="tx", group_id="g", producer_id=5, producer_epoch=1, topics=topics)
    if version >= 3:
        made.generation_id, made.member_id = 4, "m"
    return made


def codes(answer: TxnOffsetCommitResponse) -> list[int]:
    return [one.error_code for topic in answer.topics for one in topic.partitions]


@pytest.mark.parametrize("version", range(7))
def test_offsets_reach_the_group_as_part_of_the_transaction(world: World, group: Group, version: int) -> None:
    asked = gate(world, ErrorCode.NONE)
    answer = world.client().call(request(version), TxnOffsetCommitResponse, version)
    assert codes(answer) == [0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]
    assert asked == [("tx", (5, 1), version >= 5)], "KIP-890: from version 5 on, the broker adds the partition"
    (commit,) = group.commits
    assert commit.producer == (5, 1) and commit.transactional
    assert (commit.generation_id, commit.member_id) == ((4, "m") if version >= 3 else (-1, ""))
    assert {place: value.offset for place, value in commit.offsets.items()} == {("events", 0): 7}


@pytest.mark.parametrize(
    ("error", "version", "expected"),
    [
        (ErrorCode.TRANSACTION_ABORTABLE, 3, ErrorCode.INVALID_TXN_STATE),
        (ErrorCode.TRANSACTION_ABORTABLE, 4, ErrorCode.TRANSACTION_ABORTABLE),
        (ErrorCode.PRODUCER_FENCED, 5, ErrorCode.INVALID_PRODUCER_EPOCH),
        (ErrorCode.INVALID_PRODUCER_EPOCH, 3, ErrorCode.INVALID_PRODUCER_EPOCH),
        (ErrorCode.INVALID_PRODUCER_EPOCH, 5, ErrorCode.INVALID_PRODUCER_EPOCH),
        (ErrorCode.NOT_COORDINATOR, 5, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        (ErrorCode.CONCURRENT_TRANSACTIONS, 5, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS),
        (ErrorCode.NOT_LEADER_OR_FOLLOWER, 5, ErrorCode.NOT_COORDINATOR),
        (ErrorCode.INVALID_PRODUCER_ID_MAPPING, 5, ErrorCode.INVALID_PRODUCER_ID_MAPPING),
    ],
)
def test_errors_of_the_transaction_coordinator_are_translated(
    world: World, group: Group, error: ErrorCode, version: int, expected: ErrorCode
) -> None:
    gate(world, error)
    assert codes(world.client().call(request(version), TxnOffsetCommitResponse, version)) == [expected, expected]
    assert group.commits == []


def test_a_member_of_an_old_generation_is_refused(world: World, group: Group) -> None:
    gate(world, ErrorCode.NONE)
    group.refuse = KafkaError(ErrorCode.ILLEGAL_GENERATION)
    assert codes(world.client().call(request(3), TxnOffsetCommitResponse, 3)) == [ErrorCode.ILLEGAL_GENERATION] * 2


def test_offsets_beyond_a_limit_get_the_error_of_a_commit(world: World, group: Group) -> None:
    gate(world, ErrorCode.NONE)
    group.refuse = KafkaError(ErrorCode.MESSAGE_TOO_LARGE)
    assert world.client().call(request(3), TxnOffsetCommitResponse, 3).topics[0].partitions[0].error_code == ErrorCode.INVALID_COMMIT_OFFSET_SIZE


def test_an_unknown_topic_id_commits_nothing(world, group):
    gate(world, ErrorCode.NONE)
    asked = request(6)
    asked.topics[0].topic_id = b"?" * 16
    answer = world.client().call(asked, TxnOffsetCommitResponse, 6)
    assert (answer.topics[0].topic_id, codes(answer), group.commits[0].offsets) == (b"?" * 16, [ErrorCode.UNKNOWN_TOPIC_ID] * 2, {})


@pytest.mark.parametrize("error", [ErrorCode.STALE_MEMBER_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND])
def test_only_version_6_gets_the_errors_of_consumer_groups(world, group, error):
    gate(world, ErrorCode.NONE)
    group.refuse = KafkaError(error)
    found = [codes(world.client().call(request(version), TxnOffsetCommitResponse, version))[0] for version in (5, 6)]
    assert found == [ErrorCode.ILLEGAL_GENERATION, error]
