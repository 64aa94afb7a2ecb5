"""`chronik schedules` on a real cluster, with workers in the test's process."""

import json
from datetime import timedelta

import pytest
from msgspec.structs import replace

import chronik
from chronik._kafka.client.administration import groups, topics
from chronik._topics.schedules.store import Store
from chronik.testing import Cluster
from tests.integration.jobs.topics.support import client_of, reasons
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S

pytestmark = pytest.mark.area("commands")


def listed(kafka):
    return {row["name"]: row for row in json.loads(ctl(kafka, "schedules --format json"))["schedules"]}


def test_a_stopped_schedule_is_listed_run_and_removed(kafka):
    assert "No schedules" in ctl(kafka, "schedules")
    dues = []

    @chronik.every("@daily", name="report", attempts=1)
    def report(due):
        dues.append(due)
        if len(dues) == 2:
            raise ValueError("no data")

    due = kafka.tick(report)
    kafka.run(report)
    row = listed(kafka)["report"]
    assert (row["rule"], row["status"], row["last"]["state"]) == ("0 0 * * * in UTC", "stopped", "finished")
    assert row["next_ms"] == 1000 * (due + timedelta(days=1)).timestamp()

    assert "waits until a process runs" in ctl(kafka, "schedules run report")
    assert "not finished" in ctl(kafka, "schedules run report", code=1)
    with pytest.raises(ValueError, match="no data"):
        kafka.run(report)
    reasons(kafka, "schedule.report", 1)
    kafka.wait_for(lambda: listed(kafka)["report"]["open_letters"] == 1, WAIT_S)
    assert "(manual, dead)" in ctl(kafka, "schedules")
    assert listed(kafka)["report"]["next_ms"] == row["next_ms"]

    ctl(kafka, "schedules run report")
    assert "--yes" in ctl(kafka, "schedules remove report", code=2)
    assert "with 1 unfinished run and 1 open dead letter" in ctl(kafka, "schedules remove report --yes")
    with client_of(kafka) as client:
        assert topics.list_topics(client, internal=False) == [] and groups.all_groups(client)[0] == []
    assert len(dues) == 2


async def test_a_running_schedule_runs_at_once_and_is_not_removed(kafka):
    dues = []

    @chronik.every("0 0 29 2 *", name="report")
    def report(due):
        dues.append(due)

    async with chronik.running(report):
        await kafka.async_wait_for(lambda: kafka.records("schedule.report"), WAIT_S)
        await kafka.async_wait_for(lambda: listed(kafka).get("report", {}).get("status") == "ok", WAIT_S)
        assert "waits" not in ctl(kafka, "schedules run report")
        succeeded_ms = await kafka.async_wait_for(lambda: listed(kafka)["report"]["succeeded_ms"], WAIT_S)
        assert succeeded_ms >= 1000 * dues[0].timestamp() and "LAST SUCCESS" in ctl(kafka, "schedules")
        assert "still runs" in ctl(kafka, "schedules remove report --yes", code=1)


async def test_a_tick_without_a_success_is_overdue_until_a_run_succeeds(kafka):
    async with chronik.running(chronik.every("0 0 29 2 *", name="report")(lambda due: None)):
        await kafka.async_wait_for(lambda: kafka.records("schedule.report"), WAIT_S)
        await kafka.async_wait_for(lambda: listed(kafka).get("report", {}).get("status") == "ok", WAIT_S)
        with client_of(kafka) as client:
            store = Store(client, "schedule.report")
            look = store.look()
            assert store.maybe_change(look, replace(look.state, offset=look.end, owed_s=look.now_s - 7200))  # as after a cancelled run
        assert listed(kafka)["report"]["status"] == "overdue"
        assert "report: a run should have succeeded by" in ctl(kafka, "schedules")
        ctl(kafka, "schedules run report")
        await kafka.async_wait_for(lambda: listed(kafka)["report"]["status"] == "ok", WAIT_S)


def test_mistakes_are_named(kafka):
    assert "there is no schedule nightly" in ctl(kafka, "schedules run nightly", code=4)
    assert "there is no schedule nightly" in ctl(kafka, "schedules remove nightly --yes", code=4)
    for line in ("schedules run", "schedules nightly", "schedules start nightly"):
        assert "chronik schedules run NAME" in ctl(kafka, line, code=2)


def test_a_schedule_without_its_topic_withholds_exit_code_0(kafka):
    report = chronik.every(timedelta(hours=1), name="report")(lambda due: None)
    kafka.tick(report)
    kafka.run(report)
    ctl(kafka, "topic delete schedule.report --yes")
    assert "report is unknown" in ctl(kafka, "schedules", code=1)
    ctl(kafka, "schedules remove report --yes")
    assert listed(kafka) == {}


@pytest.mark.slow
def test_a_status_is_unknown_until_the_user_has_the_rights_of_the_guide():
    with Cluster(users={"app": "secret", "viewer": "secret"}, acls=True) as kafka:
        for resource in ({"topic": "schedule."}, {"topic": "dlq.schedule."}, {"group": "schedule."}):
            kafka.allow("app", "all", prefix=True, **resource)
        report = chronik.every(timedelta(hours=1), name="report")(lambda due: None)
        kafka.tick(report)
        kafka.run(report)
        login = {"user": "viewer", "password": "secret"}
        kafka.allow("viewer", "read", topic="schedule.report")
        kafka.allow("viewer", "describe", "describe_configs", group="schedule.report")
        assert "report is unknown" in ctl(kafka, "schedules", code=1, **login)
        kafka.allow("viewer", "describe", topic="dlq.schedule.report")
        assert "may not read its dead letters" in ctl(kafka, "schedules", code=1, **login)
        kafka.allow("viewer", "read", topic="dlq.schedule.report")
        assert "stopped" in ctl(kafka, "schedules", **login)
        ctl(kafka, "schedules run report", code=5, **login)
