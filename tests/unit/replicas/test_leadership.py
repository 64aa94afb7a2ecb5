"""Steps that move replicas and leaders: their log lines, and how many run at a time."""

from __future__ import annotations

import asyncio
import logging
from types import SimpleNamespace
from typing import Any

import pytest

from broker.metadata.planning.reconciler import REBALANCE_AFTER_MS, ChangeMembers, TransferLeader
from broker.metadata.records import PartitionSpec, TopicCreated
from broker.replicas.leadership import ELECTIONS_FIRST_MS, TRANSFERS_AT_ONCE, Leadership, transfer_all
from tests.support.conditions import until
from tests.unit.metadata.support import brokers, image_of, topic_id
from wal.entry import META_GROUP, group_id

TOPIC_ID = bytes(range(16))


def test_log_lines_name_the_partition(caplog: pytest.LogCaptureFixture) -> None:
    driver: Any = SimpleNamespace(groups={}, identity=SimpleNamespace(node=1))
    image: Any = SimpleNamespace(topics_by_id={TOPIC_ID: SimpleNamespace(name="orders")})
    nothing: Any = None
    leadership = Leadership(driver, nothing, lambda: image, {}, nothing, nothing)
    with caplog.at_level(logging.INFO, "chronik_cluster"):
        leadership.carry_out(TransferLeader(group_id(TOPIC_ID, 3), 1, 2, "preferred leader is back"))
        leadership.carry_out(ChangeMembers(META_GROUP, 1, (1, 2), (), "broker 3 is gone"))
        leadership.carry_out(ChangeMembers(group_id(bytes(16), 0), 1, (1,), (), "its topic is unknown"))
    assert caplog.messages == [
        "orders-3, node 1 hands over to node 2: preferred leader is back",
        "__meta-0: broker 3 is gone",
        f"{bytes(16).hex()}-0: its topic is unknown",
    ]


class Led:
    """A group whose transfer ends when the test says so."""

    def __init__(self, number: int) -> None:
        self.group_id, self.serving, self.core = number, True, SimpleNamespace(transferee=0)

    def transfer_leadership(self, node: int) -> None:
        self.core.transferee = node


async def test_thousands_of_leaderships_are_handed_over_some_at_a_time() -> None:
    groups: list[Any] = [Led(number) for number in range(TRANSFERS_AT_ONCE + 3)]
    task = asyncio.ensure_future(transfer_all(groups, lambda group: None if group is groups[-1] else 2))
    await until(lambda: groups[0].core.transferee)
    assert sum(bool(group.core.transferee) for group in groups) == TRANSFERS_AT_ONCE
    groups[0].serving = groups[-2].serving = False
    groups[1].core.transferee = 0  # aborted
    assert await task == list(range(TRANSFERS_AT_ONCE + 1))


def test_preferred_leaders_wait_while_many_groups_have_none_but_not_for_ever(monkeypatch: pytest.MonkeyPatch) -> None:
    image, steps = image_of(*brokers(2), TopicCreated("t", topic_id(1), (PartitionSpec((2, 1)),))), []
    driver: Any = SimpleNamespace(groups={META_GROUP: SimpleNamespace(serving=True)}, elections=SimpleNamespace(busy=True))
    leaders: Any = SimpleNamespace(leader_of=lambda _: (1, 1), isr_of=lambda _: (1, 2), version=1)
    monkeypatch.setattr("broker.replicas.leadership.alive_nodes", lambda _: frozenset((1, 2)))
    monkeypatch.setattr("broker.replicas.leadership.view_of", lambda _: SimpleNamespace(changing=True))
    monkeypatch.setattr(Leadership, "carry_out", lambda _, step: steps.append(step))
    nothing: Any = None
    leadership = Leadership(driver, leaders, lambda: image, {}, nothing, nothing)
    for now_ms in range(0, ELECTIONS_FIRST_MS + 1, 1_000):
        list(leadership.reconcile(now_ms))
    assert steps == []
    list(leadership.reconcile(ELECTIONS_FIRST_MS + REBALANCE_AFTER_MS))
    assert [step.target for step in steps] == [2]


def test_a_transfer_that_has_succeeded_does_not_lengthen_the_next_pause(monkeypatch: pytest.MonkeyPatch) -> None:
    image, steps = image_of(*brokers(2), TopicCreated("t", topic_id(1), (PartitionSpec((2, 1)),))), []
    driver: Any = SimpleNamespace(groups={META_GROUP: SimpleNamespace(serving=True)}, elections=SimpleNamespace(busy=False))
    leaders: Any = SimpleNamespace(leader_of=lambda _: (leaders.leader, 1), isr_of=lambda _: (1, 2), version=0, leader=1)
    monkeypatch.setattr("broker.replicas.leadership.alive_nodes", lambda _: frozenset((1, 2)))
    monkeypatch.setattr("broker.replicas.leadership.view_of", lambda _: SimpleNamespace(changing=True))
    monkeypatch.setattr(Leadership, "carry_out", lambda _, step: steps.append(step))
    nothing: Any = None
    leadership = Leadership(driver, leaders, lambda: image, {}, nothing, nothing)
    for now_ms in range(0, 100_000, 1_000):
        before = len(steps)
        list(leadership.reconcile(now_ms))
        leaders.leader = 2 if len(steps) > before else 1  # it wins, and loses the partition again
        leaders.version += 1
    assert len(steps) == 4, "every 30 s"
