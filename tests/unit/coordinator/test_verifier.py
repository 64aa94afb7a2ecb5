"""Questions to transaction coordinators."""

from __future__ import annotations

from broker.coordinator.transactions.verifier import Verifier
from broker.partition.verification import TransactionQuestion
from tests.support.clock import ManualClock


def test_the_coordinator_of_an_id_is_looked_up_once_for_all_its_partitions() -> None:
    """The hash of a long id takes a millisecond."""
    clock = ManualClock()
    looked_up: list[str] = []

    def coordinator_of(transactional_id: str) -> int:
        looked_up.append(transactional_id)
        return 1

    sent: list[int] = []
    verifier = Verifier(clock, coordinator_of, lambda node, _method, _payload, _done: sent.append(node), lambda producer_id: True)
    for partition in range(100):
        verifier.verify(TransactionQuestion("long", 7, 0, "events", partition, True), lambda _error, _message: None)
    clock.turn()
    assert looked_up == ["long"] and sent == [1]
