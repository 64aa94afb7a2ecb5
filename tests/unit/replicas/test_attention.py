"""Which replicas the periodic work looks at."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from broker.io.steps import LOOK, TURN
from broker.replicas.attention import Attention


class Partitions:
    """Three groups, all at rest, and two peers."""

    def __init__(self) -> None:
        self.restless: set[bytes] = set()
        self.active: list[bytes] = []
        self.image: object = object()
        self.gone: set[int] = set()
        self.peers = {node: SimpleNamespace(node=node, out=(True, True), silent=False) for node in (2, 3)}
        self.groups = {name: SimpleNamespace(group_id=name) for name in (b"a", b"b", b"c")}
        context = SimpleNamespace(take_active=self._take)
        driver: Any = SimpleNamespace(context=context, groups=self.groups, peers=self.peers, identity=SimpleNamespace(node=1))
        self.attention = Attention(driver, lambda: self.image, self._is_at_rest)
        self.select()

    def _take(self) -> dict[bytes, None]:
        active, self.active = self.active, []
        return dict.fromkeys(active)

    def _is_at_rest(self, group: Any, gone: Any) -> bool:
        self.gone = set(gone)
        return group.group_id not in self.restless

    def select(self) -> list[bytes]:
        seen: list[Any] = []
        self.pauses = len(list(self.attention.visit(seen.extend)))
        return [bytes(group.group_id) for group in seen]


@pytest.fixture
def partitions() -> Partitions:
    return Partitions()


def test_groups_at_rest_are_not_looked_at(partitions: Partitions) -> None:
    assert partitions.select() == partitions.select() == []


def test_a_group_is_looked_at_after_activity_until_it_is_at_rest(partitions: Partitions) -> None:
    partitions.active, partitions.restless = [b"b", b"deleted"], {b"b"}
    assert partitions.select() == [b"b"]
    assert partitions.select() == [b"b"]
    partitions.restless = set()
    assert partitions.select() == [b"b"]
    assert partitions.select() == []


def test_all_are_looked_at_when_the_metadata_has_changed_and_when_a_node_is_lost_or_returns(partitions: Partitions) -> None:
    partitions.image = object()
    assert partitions.select() == [b"a", b"b", b"c"]
    assert partitions.select() == []
    for silent in (True, False):
        partitions.peers[3].silent = silent
        assert partitions.select() == [b"a", b"b", b"c"]
        assert partitions.select() == []
        assert partitions.gone == ({3} if silent else set())


def test_thousands_of_groups_are_looked_at_in_several_turns(partitions: Partitions) -> None:
    assert partitions.pauses == 0
    partitions.groups.update({b"%d" % number: SimpleNamespace(group_id=b"%d" % number) for number in range(2 * TURN // LOOK)})
    partitions.image = object()
    assert partitions.select() == list(partitions.groups) and partitions.pauses == 2


def test_a_group_that_is_closed_between_two_turns_is_left_out(partitions: Partitions) -> None:
    partitions.groups.update({b"%d" % number: SimpleNamespace(group_id=b"%d" % number) for number in range(TURN // LOOK)})
    partitions.image = object()
    seen: list[Any] = []
    for _ in partitions.attention.visit(seen.extend):
        partitions.groups.clear()
    assert len(seen) == TURN // LOOK
