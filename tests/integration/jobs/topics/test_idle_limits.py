"""An entry of a group's limits that has no effect is reported."""

import json

import pytest

import chronik
from chronik._jobs.client.idle_limits import idle_entries
from chronik._jobs.limits import DECLARED, KEY_CONCURRENCY, KEY_LATEST, RATE
from chronik._jobs.settings import KEY_ORDER
from tests.integration.support.commands import ctl

USED = ["celery.crm", "mail"]


@pytest.mark.parametrize(
    ("settings", "entry", "reason"),
    [
        ({RATE: "crm:1/s,mail:1/s"}, "crm:1/s", "did you mean celery.crm?"),
        ({KEY_LATEST: "mial:true"}, "mial:true", "did you mean mail?"),
        ({KEY_CONCURRENCY: "other:2"}, "other:2", "the group reads no topic other; check its name"),
        ({RATE: "mail:1/s,mail:2/s"}, "mail:1/s", "a later entry replaces it"),
        ({RATE: "9/s,mail:1/s,celery.crm:none"}, "9/s", "an entry of its own"),
        ({KEY_CONCURRENCY: "5", KEY_ORDER: "true"}, "5", "only one job of a key"),
        ({KEY_CONCURRENCY: "mail:5", KEY_LATEST + DECLARED: "mail:true"}, "mail:5", "only one job of a key"),
    ],
)
def test_an_entry_without_an_effect_is_named_with_its_reason(settings, entry, reason):
    (line,) = idle_entries(settings, USED)
    assert f"={entry} has no effect: " in line and reason in line


@pytest.mark.parametrize("settings", [{}, {RATE: "9/s,mail:none"}, {RATE + DECLARED: "retired:1/s"}, {KEY_CONCURRENCY: "5", KEY_LATEST: "mail:true"}])
def test_entries_that_act_or_that_a_retired_handler_has_left_are_not_reported(settings):
    assert idle_entries(settings, USED) == []


def test_the_commands_report_a_limit_that_limits_nothing(kafka, monkeypatch):
    monkeypatch.setattr("cli.ctl.group.of_group", lambda *_: None)  # this cluster has no admin API
    calls = chronik.Topic("celery.crm", int)
    calls.handler(group="workers")(lambda value: None)
    calls.send(1)
    kafka.run()
    text = f"{RATE}=crm:100/m has no effect: the group reads no topic crm; did you mean celery.crm?"
    assert f"warning: {text}" in ctl(kafka, f"config set group workers {RATE}=crm:100/m")
    assert text in ctl(kafka, "group describe workers")
    assert json.loads(ctl(kafka, "group describe workers --format json"))["idle_limits"] == [text]
    assert "warning" not in ctl(kafka, f"config set group workers {RATE}=celery.crm:100/m")
    assert "no effect" not in ctl(kafka, "group describe workers")
    assert "there is no group wrokers" in ctl(kafka, f"config set group wrokers {RATE}=100/m")
