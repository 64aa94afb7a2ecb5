"""Chronik's own headers describe one record: a forward, a resend, a copy and a query each pass on only those of the list."""

import json
import logging
import pickle
from datetime import UTC, datetime

import msgspec
import pytest
import yaml

import chronik
from chronik._jobs.client import letters
from chronik._jobs.client.unfinished import Selection
from chronik._jobs.headers import HEADERS
from chronik._topics import outgoing
from tests.integration.jobs.topics.support import client_of

FAR = "2100-01-01T00:00:00+00:00"
ALL = dict.fromkeys(HEADERS, "1") | {"chronik.deliver.at": FAR, "chronik.types": "day=date", "tenant": "ada"}
OF_LETTER = {f"__dlq.errors.{name}" for name in ("topic", "partition", "offset", "group", "delivery.count", "message", "chronik.checksum")}
first = chronik.Topic("first", dict)
second = chronik.Topic("second", dict)


@pytest.fixture(autouse=True)
def _no_earlier_warnings():
    outgoing._warn_once.cache_clear()


def warnings_in(caplog):
    return [one.getMessage() for one in caplog.records if one.levelno == logging.WARNING and "header" in one.getMessage()]


def test_a_forward_inherits_nothing_that_describes_the_job(kafka, caplog):
    kafka.produce("first", "{}", headers=ALL)
    (record,) = first.read()
    second.send({}, headers=record.headers)
    second.send_many([{}], headers={**record.headers, "tenant": "ada"})
    assert [(set(one.headers), one.due_at, one.id == "1") for one in second.read()] == [({"tenant", *OF_LETTER}, None, False)] * 2
    assert not warnings_in(caplog)


def test_received_headers_stay_texts(kafka):
    first.send({}, at=datetime.fromisoformat(FAR))
    (record,) = first.read()
    second.send(dict(record.headers))
    assert next(iter(second.read())).value == {"chronik.deliver.at": FAR}
    for dump in (json.dumps, msgspec.json.encode, yaml.safe_dump, pickle.dumps):
        assert dump(record.headers) == dump({"chronik.deliver.at": FAR})


def test_a_header_of_the_user_acts_although_a_record_has_the_same(kafka):
    own = {"chronik.deliver.at": FAR, "chronik.failures": "1"}
    first.send({}, headers=own)
    (record,) = first.read()
    second.send({}, headers=own)
    assert next(iter(second.read())).headers == record.headers == own


@pytest.mark.parametrize("name", HEADERS)
def test_a_header_that_the_user_sets_acts_or_is_warned_of(kafka, caplog, name):
    first.send_many([{}], headers={name: ALL[name]})
    first.send({}, headers={name: ALL[name]})
    is_stored = [one.headers.get(name) == ALL[name] or one.id == ALL[name] for one in first.read()]
    assert (is_stored, len(warnings_in(caplog))) in (([True, True], 0), ([False, False], 1))
    assert all(is_stored) or name != "chronik.deliver.at"


def test_a_time_that_does_not_act_is_warned_of(kafka, caplog):
    first.send({}, headers={"chronik.deliver.at": "soon"})
    first.send({}, headers={"chronik.deliver.at": FAR}, delay=1)
    unreadable, replaced = warnings_in(caplog)
    assert "neither a number nor ISO 8601" in unreadable and "replaces it" in replaced


def test_a_job_that_was_run_early_is_resent_without_its_delay(kafka):
    due = []

    @first.handler(group="g")
    def work(value, record):
        due.append(record.due_at)
        if len(due) == 1:
            raise chronik.Reject("not yet")

    first.send({}, delay=3600)
    kafka.run(due_within=7200, check=False)
    with client_of(kafka) as client:
        assert letters.resend(client, "g", letters.LetterList(client, "g", Selection()).targets()).count == 1
    kafka.run()
    assert due[1] <= datetime.now(UTC) < due[0]


def test_a_copy_keeps_all_and_a_query_makes_new_values(kafka):
    def load(topic, query):
        chronik.write_topic(topic, kafka.sql(query), bootstrap_servers=kafka.bootstrap_servers)
        return list(chronik.Topic(topic, dict).read())

    kafka.produce("first", '{"items": [1, 2]}', headers=ALL)
    (original,) = first.read()
    (copy,) = load("copy", "from first")
    assert (copy.id, copy.headers) == (original.id, original.headers)
    with pytest.warns(Warning, match="do not inherit the headers .*chronik.deliver.at, .*chronik.id"):
        items = load("items", "select unnest(items) as item, _headers from first")
    assert len({original.id, *(one.id for one in items)}) == 3
    assert [set(one.headers) for one in items] == [{"tenant", *OF_LETTER}] * 2
    (kept,) = load("kept", "select items, map_from_entries(_headers) as _headers from first")
    assert (kept.id, kept.headers) == (original.id, original.headers)
    (own,) = load("own", "select items, [{key: 'chronik.id', value: 'mine'}] as _headers from first")
    assert own.id == "mine"
