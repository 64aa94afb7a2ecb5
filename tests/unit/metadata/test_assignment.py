"""Replicas of large topics, and new replicas when a broker leaves."""

from __future__ import annotations

from collections import Counter
from itertools import chain

import pytest

from broker.metadata.image import BrokerImage
from broker.metadata.planning.assignment import BrokerLoad, place, without_broker


def brokers(**racks: str) -> dict[int, BrokerImage]:
    return {int(name[1:]): BrokerImage(int(name[1:]), "", 9092, "", rack=rack or None) for name, rack in racks.items()}


def test_the_broker_with_the_fewest_replicas_takes_over_in_an_unused_rack() -> None:
    others = brokers(b1="a", b2="b", b3="a", b5="c")
    load = BrokerLoad.of([(1, 2, 4), (5, 2), (5, 1)])
    assert without_broker((1, 2, 4), 4, others, load) == (1, 2, 5), "rack c, although broker 3 is empty"
    assert without_broker((4, 1), 4, brokers(b1="", b2="", b3=""), BrokerLoad.of([(1, 2), (4, 1)])) == (3, 1), "the leader has the fewest leaderships"
    assert without_broker((1, 2, 4), 4, brokers(b1="", b2=""), load) is None


@pytest.mark.parametrize(("size", "racks", "down"), [(3, 3, 0), (4, 4, 1), (7, 7, 0), (12, 3, 0), (40, 4, 0)])
def test_a_large_topic_is_spread_evenly_without_a_choice_for_each_partition(
    monkeypatch: pytest.MonkeyPatch, size: int, racks: int, down: int
) -> None:
    """With 100 brokers, 10,000 choices held the controller for seconds."""
    cluster = brokers(**{f"b{number}": f"rack {number % racks}" for number in range(size)})
    load, counted, add = BrokerLoad(), [], BrokerLoad.add
    monkeypatch.setattr(BrokerLoad, "add", lambda *arguments: counted.append(add(*arguments)))
    placed = place(cluster, load, bytes(16), (), 10_000, 3, range(down))
    assert len(placed) == 10_000 and len(counted) < 1_500
    assert all(len({cluster[broker].rack for broker in replicas}) == 3 for replicas in placed)
    assert load.leaders == Counter(replicas[0] for replicas in placed) and load.replicas == Counter(chain.from_iterable(placed))
    assert len(load.leaders) == size - down and max(load.leaders.values()) - min(load.leaders.values()) <= 2
    assert max(load.replicas.values()) <= 1.1 * min(load.replicas.values())


@pytest.mark.parametrize(("before", "after", "had", "added"), [(3, 4, 600, 9_000), (9, 10, 900, 5_000), (9, 30, 3_000, 10_000)])
def test_many_added_partitions_fill_new_brokers_as_far_as_the_others(before: int, after: int, had: int, added: int) -> None:
    load = BrokerLoad()
    existing = place(brokers(**{f"b{number}": "" for number in range(before)}), load, bytes(16), (), had, 3)
    place(brokers(**{f"b{number}": "" for number in range(after)}), load, bytes(16), existing, added, 3)
    for counts in (load.leaders, load.replicas):
        assert len(counts) == after and max(counts.values()) <= 1.05 * min(counts.values())


@pytest.mark.parametrize("factor", [1, 2, 3, 4])
def test_a_majority_of_replicas_is_available_although_racks_are_down(factor: int) -> None:
    cluster, down = brokers(b1="a", b2="a", b3="a", b4="b", b5="c"), {4, 5}
    for replicas in place(cluster, BrokerLoad(), bytes(16), (), 12, factor, down):
        assert len(down.intersection(replicas)) == (factor - 1) // 2, "as many racks as a majority allows"
