"""Which transactional ids make room."""

import random

import pytest

from broker.coordinator.transactions.crowding import NEWEST_KEPT, family_of, making_room
from broker.coordinator.transactions.state import Transaction, TransactionState


def idle(names):
    return [Transaction(name, 1, 0, TransactionState.COMPLETE_COMMIT, 1, updated_ms=at) for at, name in enumerate(names)]


@pytest.mark.parametrize("names", [("sink-0-17", "sink-12-99999"), ("tx-0d9f3c2a-77b1-4e0f", "tx-aaaaaaaa-0000-ffff")])
def test_ids_that_differ_in_numbers_are_a_family(names):
    assert family_of(names[0]) == family_of(names[1]) != family_of("billing-1")


def test_only_a_large_family_gives_way():
    found = idle(["billing-1", *(f"sink-{number}" for number in range(99))])
    assert making_room(found, 1.0, 1_000) == [f"sink-{number}" for number in range(15)]
    assert making_room(found, 1.0, 3) == ["sink-0", "sink-1"]


def test_without_a_large_family_the_oldest_go():
    source = random.Random(1)
    names = ["".join(source.choices("ghijklmnop", k=12)) for _ in range(95)]
    assert making_room(idle([*names, *(f"streams-{number}" for number in range(5))]), 1.0, 1_000) == names[:15]


@pytest.mark.parametrize("running", [["job2"], [f"job-{letter}" for letter in "ghijklmnopqrst"]], ids=["one family", "no large family"])
def test_a_stopped_job_keeps_the_ids_of_its_last_checkpoints(running):
    names = [f"job1-{subtask}-{checkpoint}" for checkpoint in range(100) for subtask in range(2)]
    last = names[-2 * NEWEST_KEPT :]
    for checkpoint in range(3_000 // len(running)):
        names += [f"{job}-0-{checkpoint}" for job in running]
        if len(names) >= 300:
            removed = set(making_room(idle(names), len(names) / 300, 1_000))
            names = [name for name in names if name not in removed]
        assert len(names) < 300
    assert [name for name in names if name.startswith("job1")] == last


def test_a_stopped_job_keeps_them_while_the_ids_of_a_quick_job_are_too_young_to_go():
    found = idle([*(f"job1-0-{number}" for number in range(NEWEST_KEPT)), *(f"job2-0-{number}" for number in range(95))])
    assert making_room(found, 1.0, NEWEST_KEPT) == []
    assert making_room(found, 1.0, NEWEST_KEPT + 2) == ["job2-0-0", "job2-0-1"]
