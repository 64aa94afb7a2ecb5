"""Health names the transactions that hold read_committed consumers up."""

from __future__ import annotations

import pytest

from broker.coordinator.transactions.state import Transaction, TransactionState
from broker.node.health.transaction_watch import CHECK_MS, TransactionWatch
from tests.unit.partition.test_transactions import Verified, transactional

STARTED_MS = 1_700_000_000_000
MAX_TIMEOUT_MS = 900_000
SETTINGS = {"transaction.max.timeout.ms": MAX_TIMEOUT_MS}


@pytest.mark.parametrize("state", [TransactionState.ONGOING, TransactionState.PREPARE_ABORT])
@pytest.mark.parametrize(("age_s", "notices", "problems"), [(19, [], []), (85, ["transaction_open"], []), (91, [], ["transaction_late"])])
def test_a_transaction_is_a_notice_within_its_timeout_and_a_problem_after_it(state, age_s, notices, problems):
    transaction = Transaction("pay\n", 7, 0, state, 60_000, frozenset({("orders", 3)}), started_ms=STARTED_MS)
    watch = TransactionWatch(1, lambda: STARTED_MS + age_s * 1000, SETTINGS)
    watch.run(0, lambda: [transaction], [])
    assert [one.code for one in watch.notices] == notices
    assert [one.code for one in watch.problems] == problems
    for one in (*watch.notices, *watch.problems):
        assert f"of orders-3 wait for transaction 'pay\\n', which began {age_s} s ago and has a timeout of 60 s" in one.reason


def test_a_transaction_without_a_coordinator_is_named_by_whichever_replica_leads():
    replica = Verified()
    replica.lead()
    replica.write(transactional(0))
    replica.depose(2)
    watch = TransactionWatch(1, lambda: STARTED_MS, SETTINGS)

    def codes_at(now_ms):
        watch.run(now_ms, list, [replica.partition])
        return [one.code for one in watch.problems]

    assert codes_at(0) == []
    replica.lead(3)
    assert codes_at(MAX_TIMEOUT_MS) == []
    assert codes_at(MAX_TIMEOUT_MS + 31_000) == ["transaction_hanging"]
    assert "--partition 0 --start-offset 0" in watch.problems[0].action
    replica.mark(False)
    replica.write(transactional(1))
    assert codes_at(MAX_TIMEOUT_MS + 31_000 + CHECK_MS) == []
