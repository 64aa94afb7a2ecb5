"""Each command that drops jobs or open letters counts them first, and what it deletes is gone."""

import json
import re
from pathlib import Path

import pytest

import chronik
from chronik._jobs.client.setting_losses import setting_losses
from chronik._jobs.dead_letters import LETTER_HOLD
from chronik._jobs.settings import RETENTION_HOLD
from chronik._kafka.client.administration import groups
from cli.ctl.command import Exit
from tests.integration.jobs.topics.support import PATIENCE_S, client_of, settings
from tests.integration.support.commands import ctl

ROOT = Path(__file__).parents[4]
orders = chronik.Topic("orders", str)
JOBS = "this drops 3 unfinished jobs of group bill in orders"
LETTERS = "this drops 2 open dead letters of group bill in dlq.bill"
REPEATS = "it repeats 2 finished jobs, and also runs the dropped jobs"


@pytest.fixture
async def shop(kafka):
    """The group bill has two open letters at offsets 0 and 1, a delayed job at 2, and two waiting jobs."""

    @orders.handler(group="bill")
    async def bill(value):
        raise chronik.Reject("declined")

    kafka.create_topic("orders", partitions=1, config={"retention.ms": 3_600_000})
    async with chronik.running(bill):
        await orders.asend_many(["a", "b"])
        await kafka.async_wait_for(lambda: len(kafka.records("dlq.bill")) == 2 and not kafka.lag("bill"), PATIENCE_S)
    with client_of(kafka) as client:
        await kafka.async_wait_for(lambda: not groups.describe(client, "bill")["members"], PATIENCE_S)
    await orders.asend("c", delay=3600)
    await orders.asend_many(["d", "e"])
    return kafka


def counts(kafka, command):
    output = ctl(kafka, f"{command} --format json")
    losses = json.JSONDecoder().raw_decode(output, output.index("{"))[0]["losses"]
    assert not losses["uncounted"]
    return losses["unfinished_jobs"], losses["open_letters"]


async def test_deletions_count_before_they_ask(shop):
    for command, expected in {
        "group delete bill": [JOBS, LETTERS, f"starts again, {REPEATS}", "run: chronik jobs bill cancel\n"],
        "group delete bill --topic orders": [JOBS, f"reads orders again, {REPEATS}"],
        "topic delete orders": [JOBS],
        "topic delete orders dlq.bill": [JOBS, LETTERS],
        "topic delete-records orders --all": [JOBS],
        "topic delete-records orders --before-offset 3": ["this drops 1 unfinished job of"],
        "topic delete-records orders --before-offset 2": [],
        "topic delete-records dlq.bill --before-offset 1": ["this drops 1 open dead letter of"],
    }.items():
        output = ctl(shop, command, code=Exit.USAGE)
        assert output.count("warning") == len(expected) and all(line in output for line in expected), command
    assert counts(shop, "topic delete-records orders --before-offset 4 --yes") == (2, 0)
    assert counts(shop, "group delete bill --settings --yes") == (1, 2)
    assert settings(shop, "group", "bill") == settings(shop, "group", "never-configured")
    assert counts(shop, "topic delete orders dlq.bill --yes") == (0, 0)


async def test_a_deletion_counts_as_many_repeats_as_the_next_worker_runs(shop):
    ctl(shop, "topic delete-records orders --before-offset 1 --yes")
    ctl(shop, "jobs bill cancel --yes")
    ctl(shop, "config set group bill share.auto.offset.reset=latest")
    assert "repeats" not in ctl(shop, "group delete bill", code=Exit.USAGE)
    ctl(shop, "config set group bill share.auto.offset.reset=earliest")
    output = ctl(shop, "group delete bill --yes --format json")
    assert "it repeats 4 finished jobs\n" in output and '"repeated_jobs": 4' in output
    seen = []
    async with chronik.running(orders.handler(group="bill")(seen.append)):
        await shop.async_wait_for(lambda: len(seen) == 3, PATIENCE_S)
        ctl(shop, "jobs bill run-now --delayed --yes")
        await shop.async_wait_for(lambda: sorted(seen) == ["b", "c", "d", "e"], PATIENCE_S)


@pytest.mark.parametrize("rule", ["share.key.order.enable=true", "share.key.latest.enable.declared=orders:true"])
async def test_added_partitions_count_the_jobs_that_lose_their_order(shop, rule):
    assert "warning" not in ctl(shop, "topic alter orders --partitions 2")
    ctl(shop, f"config set group bill {rule}")
    assert "warning" not in ctl(shop, "topic alter orders --partitions 2", code=Exit.FAILED)
    assert "may overtake 3 unfinished jobs of group bill in orders" in ctl(shop, "topic alter orders --partitions 3")


async def test_settings_that_expose_jobs_warn_a_script(shop):
    def exposed(kind, name, changes):
        with client_of(shop) as client:
            losses = setting_losses(client, kind, name, changes)
        assert not losses.uncounted
        return losses.unfinished_jobs, losses.open_letters

    assert exposed("topic", "orders", {"retention.ms": "1"}) == (0, 0)
    assert exposed("topic", "orders", {"cleanup.policy": "compact"}) == (3, 0)
    assert exposed("topic", "dlq.bill", {"retention.ms": "1"}) == (0, 0)
    assert exposed("topic", "dlq.bill", {LETTER_HOLD: "false"}) == (0, 2)
    assert exposed("topic", "dlq.bill", {LETTER_HOLD: None}) == (0, 0)
    assert exposed("topic", "dlq.bill", {LETTER_HOLD: None, "retention.bytes": "1"}) == (0, 2)
    assert exposed("group", "bill", {RETENTION_HOLD: None}) == (3, 0)
    assert exposed("group", "bill", {"share.key.latest.enable": "true"}) == (3, 0)
    assert "warning: this may drop 3 unfinished jobs" in ctl(shop, f"config set group bill {RETENTION_HOLD}=false")
    assert exposed("topic", "orders", {"retention.bytes": "1000000"}) == (3, 0)
    assert exposed("broker", "all", {"log.retention.ms": "60000"}) == (0, 0)
    assert counts(shop, "config unset topic orders retention.ms") == (0, 0)
    assert exposed("broker", "all", {"log.retention.ms": "60000"}) == (3, 0)
    assert counts(shop, "config set topic orders retention.ms=-1") == (0, 0)
    assert counts(shop, "topic alter orders --unset retention.ms") == (3, 0)
    assert "warning" not in ctl(shop, "config set topic orders retention.ms=1 segment.ms=x", code=Exit.FAILED)


async def test_letters_that_have_outlived_their_group_can_be_discarded(shop):
    ctl(shop, "config unset group bill errors.deadletterqueue.topic.name")
    assert "chronik config unset group bill" in ctl(shop, "group delete bill --yes")
    assert "no such group" in ctl(shop, "jobs bill", code=Exit.NOT_FOUND)
    assert LETTERS in ctl(shop, "topic delete dlq.bill", code=Exit.USAGE)
    assert "discarded 2 jobs" in ctl(shop, "jobs bill discard --topic dlq.bill --yes")


async def test_the_settings_of_a_deleted_group_can_be_deleted_later(shop):
    ctl(shop, "group delete bill --yes")
    ctl(shop, "group delete bill --yes", code=Exit.NOT_FOUND)
    ctl(shop, "group delete bill --settings --yes")
    assert settings(shop, "group", "bill") == settings(shop, "group", "never-configured")
    ctl(shop, "group delete bill --settings --yes", code=Exit.NOT_FOUND)


def test_a_group_that_has_never_run_is_counted_and_can_be_deleted(kafka):
    orders.send("a")
    ctl(kafka, "config set topic orders share.group.id=bill")
    assert "1 unfinished job of group bill" in ctl(kafka, "topic delete orders", code=Exit.USAGE)
    assert counts(kafka, "group delete bill --yes") == (1, 0)
    assert not settings(kafka, "topic", "orders")["share.group.id"]


async def test_a_resend_under_latest_undoes_no_newer_value(kafka):
    handled = []
    is_mended = False

    @orders.handler(group="index", latest=True)
    async def index(value, record):
        if not is_mended:
            raise chronik.Reject("the index is away")
        handled.append((record.key, value))

    kafka.create_topic("orders", partitions=1)
    async with chronik.running(index):
        for count, key in enumerate(["expired", "gap", "handled", "delayed", "only", "repeated"], 1):
            await orders.asend("old", key=key, id=f"old-{key}")
            await kafka.async_wait_for(lambda count=count: len(kafka.records("dlq.index")) == count, PATIENCE_S)
        await orders.asend("new", key="repeated")
        await kafka.async_wait_for(lambda: len(kafka.records("dlq.index")) == 7, PATIENCE_S)
        is_mended = True
        await orders.asend("old", key="repeated", id="old-repeated")
        await orders.asend("new", key="delayed", delay=3600)
        await orders.asend("new", key="handled")
        await kafka.async_wait_for(lambda: ("handled", "new") in handled, PATIENCE_S)
        ctl(kafka, "topic delete-records orders --before-offset 2 --yes")

        output = ctl(kafka, "jobs index resend --yes", code=Exit.FAILED)
        assert "resent 3 jobs" in output and "has a newer value: 3" in output and "may have been deleted: 1" in output
        assert "resent 1 job" in ctl(kafka, "jobs index resend --force --yes")
        ctl(kafka, "jobs index run-now --yes")
        await kafka.async_wait_for(lambda: not kafka.lag("index"), PATIENCE_S)
    assert dict(handled) == {"expired": "old", "gap": "old", "handled": "new", "delayed": "new", "only": "old", "repeated": "new"}
    assert len(handled) == 6


async def test_the_runbook_for_a_retired_handler(shop):
    page = (ROOT / "docs/operations/retire-handler.md").read_text().replace("billing", "bill")
    count, run_now, resend, *deletions = re.findall(r"^(?:\$ )?chronik (.*?)(?: --yes)?$", page, re.MULTILINE)
    assert "2 dead" in ctl(shop, count)
    assert "made 1 job due" in ctl(shop, f"{run_now} --yes") and "resent 2 jobs" in ctl(shop, f"{resend} --yes")
    assert [counts(shop, f"{command} --yes") for command in deletions] == [(5, 0), (0, 0)]
    assert "bill" not in ctl(shop, "group list") + ctl(shop, "topic list") + ctl(shop, "topic describe orders")
