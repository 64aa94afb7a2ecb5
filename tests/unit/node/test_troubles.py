"""Work that is skipped, dropped or refused shows in health and metrics for as long as it lasts."""

import asyncio
import errno
import logging
import random
from dataclasses import replace
from functools import partial

import httpx
import pytest
from starlette.responses import Response

from admin_api import connections, refusals
from admin_api.metrics import MetricsText
from admin_api.server import serve_app
from broker.coordinator import coordination
from broker.coordinator.groups.state import SKIPPED, GroupsState
from broker.coordinator.runtime.machine import Applied
from broker.coordinator.transactions.machine import STATE_BYTES_MAX, TransactionMachine
from broker.io import audit
from broker.node.health.error_watch import REPEATED, ErrorWatch
from broker.node.health.problems import coordinator_problems, state_problems, trouble_problems
from broker.settings.listeners import build_listeners
from chronik._values.count import NAMES_MAX
from tests.unit.handlers import fakes
from tests.unit.handlers.group_world import GroupWorld, join
from tests.unit.metadata.support import brokers, image_of
from tests.unit.node import status_stand_in
from tests.unit.replicas import table_world
from tests.unit.replicas.scrubbing_world import Scrubbed
from wal.troubles import SUBJECTS_MAX, UNTIL_CLEARED, Trouble, Troubles

node = status_stand_in.node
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
    view, kind = status_stand_in.run(node), Trouble("dropping", "mend it", unhealthy=unhealthy)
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
    assert "events are lost: No space" in str(status_stand_in.run(node).health())


@pytest.fixture
def troubles(monkeypatch):
    """Hears of logged errors, as those of a node do."""
    found = Troubles()
    for name in ("chronik_cluster", "chronik_server", "chronik_wal"):
        monkeypatch.setattr(logging.getLogger(name), "handlers", [ErrorWatch(found)])
    return found


def codes_at(troubles, now_ms):
    troubles.tick(now_ms)
    return [one.code for one in trouble_problems(troubles, 1)]


@pytest.mark.parametrize(("limit_bytes", "lasting"), [(0, ["members_refused"]), (1 << 20, [])])
def test_members_that_find_no_room(monkeypatch, troubles, limit_bytes, lasting):
    monkeypatch.setattr(coordination, "MEMBERS_BYTES_MAX", limit_bytes)
    monkeypatch.setattr(fakes, "Coordination", partial(coordination.Coordination, troubles=troubles))
    world = GroupWorld()
    for now_ms, codes in ((0, []), (10_000, lasting)):
        join(world, world.client())
        assert codes_at(troubles, now_ms) == codes
    assert codes_at(troubles, 70_000) == []


def test_a_segment_that_cannot_be_checked(troubles):
    one = Scrubbed()
    one.node.group.read = lambda job, done: done(OSError(errno.EMFILE, "Too many open files"))
    one.run(10_000)
    assert codes_at(troubles, 0) == []
    one.run(60_000)
    assert [codes_at(troubles, now_ms) for now_ms in (0, 3_600_000)] == [["segment_unchecked"], []]


def test_a_replica_that_the_current_metadata_lacks(monkeypatch, troubles):
    world = table_world.World(monkeypatch, node=3)
    world.replicas._open(world.store.create_group(table_world.GROUP, "t", b""), None)
    world.see(image_of(*brokers(3)))
    assert codes_at(troubles, 0) == []
    world.replicas.metadata_is_current(world.image)
    assert codes_at(troubles, 0) == ["replica_unknown"]


async def test_an_admin_port_that_stays_busy(monkeypatch, troubles, skip_time):
    begun, free = asyncio.Event(), asyncio.Event()

    async def app(scope, receive, send):
        begun.set()
        await free.wait()
        await Response()(scope, receive, send)

    monkeypatch.setattr(connections, "CONNECTIONS_MAX", 2)
    handle = await serve_app(lambda: (app, None), "127.0.0.1", 0)
    async with httpx.AsyncClient(base_url=f"http://127.0.0.1:{handle.port}", trust_env=False, timeout=60) as client:
        slow, seen = asyncio.create_task(client.get("/")), []
        await begun.wait()
        for now_ms in (0, 30_000):
            skip_time(refusals.LOG_SECONDS)
            seen.append(((await client.get("/")).status_code, codes_at(troubles, now_ms)))
        free.set()
        seen.append(((await slow).status_code, codes_at(troubles, 120_000)))
    await handle.stop()
    assert seen == [(503, []), (503, ["http_refused"]), (200, [])]


@pytest.mark.parametrize(("other", "shown"), [("OAUTHBEARER", True), ("SCRAM-SHA-256", False)])
def test_an_unusable_mechanism_is_a_problem(node, other, shown):
    listeners = build_listeners({"listeners": "SASL_PLAINTEXT://:9092", "sasl.enabled.mechanisms": f"PLAIN,{other}"}, None, print)
    node.base.config = replace(node.base.config, listeners=tuple(listeners))
    health = str(status_stand_in.run(node).health())
    assert ("mechanism_unusable" in health, f"does not offer {other}" in health) == (shown, shown)
