"""The warning of a sender whose clock differs from the cluster's."""

import time

import pytest

import chronik
from chronik._kafka.client.connection.connection import Connection
from chronik._kafka.client.producing import clocks


@pytest.fixture(autouse=True)
def new_process(monkeypatch):
    monkeypatch.setattr(clocks, "_reporters", {})


def warnings_of_sends(caplog):
    """Only topics with the same timeout share a producer."""
    for name, timeout in (("first", 60), ("second", 60), ("third", 90)):
        chronik.Topic(name, str, timeout=timeout).send("value", delay=240)
    return [record.getMessage() for record in caplog.records if "clock" in record.getMessage()]


@pytest.mark.parametrize(("lead_s", "words"), [(-300, ("behind", "run early")), (300, ("ahead of", "run late"))])
def test_a_wrong_clock_is_reported_once(kafka, caplog, monkeypatch, lead_s, words):
    monkeypatch.setattr(clocks, "wall_time", lambda: time.time() + lead_s)
    monkeypatch.setattr(clocks, "CHECK_EVERY_S", 0)
    (warning,) = warnings_of_sends(caplog)
    assert all(word in warning for word in words)


def test_a_right_clock_is_not_reported(kafka, caplog):
    assert warnings_of_sends(caplog) == []


def test_a_broker_that_does_not_report_its_time(kafka, caplog, monkeypatch):
    send = Connection.send

    def send_as_to_an_older_node(connection, request, response, version):
        if getattr(request, "include_time", False):
            request.include_time = False
        return send(connection, request, response, version)

    monkeypatch.setattr(Connection, "send", send_as_to_an_older_node)
    monkeypatch.setattr(clocks, "wall_time", lambda: time.time() - 300)
    assert warnings_of_sends(caplog) == []


@pytest.mark.parametrize(("node_s", "lead_s"), [(90, 10), (100, 0), (130, 0), (160, 0), (170, -10)])
def test_a_slow_response_proves_no_difference(node_s, lead_s):
    assert clocks.proven_lead_s(100, node_s, 160) == lead_s
