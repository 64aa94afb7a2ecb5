"""Work that is skipped, dropped or refused shows in health and metrics for as long as it lasts."""

import logging
import random

import pytest

from admin_api.metrics import MetricsText
from broker.coordinator.groups.state import SKIPPED, GroupsState
from broker.coordinator.runtime.machine import Applied
from broker.coordinator.transactions.machine import STATE_BYTES_MAX, TransactionMachine
from broker.io import audit
from broker.node.health.error_watch import REPEATED, ErrorWatch
from broker.node.health.problems import NAMES_MAX, coordinator_problems, state_problems
from tests.unit.node import test_status
from wal.troubles import SUBJECTS_MAX, UNTIL_CLEARED, Trouble, Troubles

node = test_status.node
KINDS = [Trouble(f"{after} {expires}", "", after, expires) for after in (0, 4) for expires in (3, UNTIL_CLEARED)]


@pytest.mark.parametrize("seed", range(5))
def test_random_reports(seed):
    source, troubles, times = random.Random(seed), Troubles(), {}
    for now in range(500):
        for _ in range(source.randrange(8)):
            kind, subject = case = source.choice(KINDS), source.choice("ab")
            if source.random() < 0.2:
                troubles.clear(kind, subject)
                times.pop(case, None)
            else:
                troubles.report(kind, subject, subject)
                times.setdefault(case, []).append(now)
        troubles.tick(now)
        times = {case: at for case, at in times.items() if now < at[-1] + case[0].expires_ms}
        lasting = {case for case, at in times.items() if (now if case[0].expires_ms == UNTIL_CLEARED else at[-1]) - at[0] >= case[0].after_ms}
        assert {(kind, reason) for kind, reasons in troubles.shown().items() for reason in reasons} == lasting


@pytest.mark.parametrize("unhealthy", [False, True])
def test_a_trouble_reaches_health_metrics_and_the_other_nodes(node, unhealthy):
    view, kind = test_status.run(node), Trouble("dropping", "mend it", unhealthy=unhealthy)
    for number in range(2 * SUBJECTS_MAX):
        node.base.troubles.report(kind, "dropped", str(number))
    assert f"dropped (and {SUBJECTS_MAX - NAMES_MAX} more like this)" in view.health()[1]["reasons"]
    assert (view.ready()[0], view.ready(["dropping"])[0]) == (503 if unhealthy else 200, 200)
    assert [one.code for one in node.health.report().problems].count("dropping") == NAMES_MAX
    for now_ms in (0, kind.expires_ms):
        node.base.troubles.tick(now_ms)
    assert "dropping" not in str(view.health())
    assert f'chronik_troubles_total{{code="dropping"}} {2 * SUBJECTS_MAX}' in MetricsText(view.families).render().decode()


def test_errors_count_when_they_repeat_and_their_text_stays_in_the_log():
    troubles, log, shown = Troubles(), logging.Logger("part"), []
    log.addHandler(ErrorWatch(troubles))
    for now_ms in (0, 60_000):
        log.error("hush")
        log.warning("a client has made a mistake")
        troubles.tick(now_ms)
        shown.append(len(troubles.shown().get(REPEATED, ())))
    assert shown == [0, 1] and "hush" not in str(troubles.shown())


def test_a_skipped_record_of_a_group_shows_at_once(monkeypatch):
    troubles = Troubles()
    monkeypatch.setattr(logging.getLogger("chronik_cluster"), "handlers", [ErrorWatch(troubles)])
    GroupsState().replay(Applied(0, 0, b"\x00\x01\x00", b"", (), -1, -1))
    assert list(troubles.shown()) == [SKIPPED]


def test_one_full_coordinator_is_a_problem():
    machines = [TransactionMachine(), TransactionMachine()]
    assert coordinator_problems([], machines, 1) == []
    machines[1].size_bytes = STATE_BYTES_MAX
    assert [one.code for one in coordinator_problems([], machines, 1)] == ["state_full"]


def test_full_state_is_a_problem_and_a_full_cache_is_none():
    parts = {"log cache": (100, 100), "state machine of groups": (75, 100), "state machine of transactions": (74, 100)}
    assert [one.reason.partition(":")[0] for one in state_problems(parts, 1)] == ["new groups are refused"]


def test_a_failing_audit_log_is_a_problem(node, monkeypatch):
    monkeypatch.setattr(audit, "failure", lambda: "No space left on device")
    assert "events are lost: No space" in str(test_status.run(node).health())
