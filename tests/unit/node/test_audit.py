"""The audit log: its file, its limits, and what it shows of Kafka requests."""

import asyncio
import json
from contextlib import suppress
from types import SimpleNamespace as Fake

import pytest

from broker.config import AuditConfig
from broker.io import audit
from broker.node.apis import SERVED_APIS
from broker.serving.auditing import audited, is_audited
from broker.serving.permissions import OPEN
from broker.serving.summary import HIDDEN, MORE, VALUES_MAX, summary
from chronik._kafka.errors import ErrorCode, KafkaError
from chronik._kafka.protocol.api_keys import APIS, ApiKey
from tests.support.processes import wait_until

API = SERVED_APIS[ApiKey.UNREGISTER_BROKER]
REQUEST = Fake(connection=Fake(session=Fake(user="ann", source="cluster"), peer="10.0.0.7:5"), client_id='a\n"\x1b', route=Fake(name="Change"))


@pytest.fixture
def events(tmp_path):
    def stop_and_read():
        audit.stop()
        return [json.loads(line) for line in (tmp_path / "audit").read_text().splitlines()]

    audit.start(AuditConfig(str(tmp_path / "audit")), 1)
    yield stop_and_read
    audit.stop()


def test_a_flood_of_refusals_is_counted_and_displaces_no_change(monkeypatch, request):
    monkeypatch.setattr(audit, "WINDOW_S", 3600)
    events = request.getfixturevalue("events")
    for number in [0] * 9 + list(range(audit.REFUSALS_MAX + 7)):
        audit.write("Access", audit.REFUSED, "bob", "::1", name=f"{number} {'x' * 9_000}")
    audit.write("DeleteTopics", audit.OK, "ann", "::1")
    *refusals, change, repeated, dropped = events()
    assert (len(refusals), change["user"], repeated["repeated"], dropped["events"]) == (audit.REFUSALS_MAX, "ann", 9, 7)
    assert len(repeated["name"]) == audit.TEXT_MAX


def test_only_the_newest_files_are_kept(tmp_path):
    for number in range(6):
        log = audit.AuditLog(AuditConfig(str(tmp_path / "audit"), 10, 3), 1)
        log.add({"result": audit.OK, "number": number})
        log.stop()
    assert {path.name: json.loads(path.read_text())["number"] for path in tmp_path.iterdir()} == {"audit": 5, "audit.1": 4, "audit.2": 3}


def test_events_that_cannot_be_written_are_reported(events, tmp_path, caplog):
    (tmp_path / "audit").unlink()
    (tmp_path / "audit").mkdir()
    audit.write("DeleteTopics", audit.OK, "ann", "::1")
    wait_until("the error", lambda: "cannot be written" in caplog.text and audit.failure() == "Is a directory")
    (tmp_path / "audit").rmdir()
    assert [(one["action"], one["events"]) for one in events()] == [("Dropped", 1)]


def test_changes_are_audited_and_the_path_of_records_is_not():
    names = {APIS[key].name for key, api in SERVED_APIS.items() if is_audited(api)}
    assert names >= {APIS[key].name for key in SERVED_APIS if any(verb in APIS[key].name for verb in ("Create", "Alter", "Delete"))}
    assert not names & {"Produce", "Fetch", "Metadata", "OffsetCommit", "JoinGroup", "SaslAuthenticate", "DescribeConfigs"}


def test_every_api_has_a_rule_of_access():
    assert {APIS[key].name for key, api in SERVED_APIS.items() if api.rights == OPEN} <= {
        "ApiVersions",
        "DescribeCluster",
        "GetTelemetrySubscriptions",
        "PushTelemetry",
        "SaslHandshake",
        "SaslAuthenticate",
    }


async def test_every_way_to_end_a_request_writes_one_line(events):
    async def later(error):
        raise error

    def steps():
        yield 1
        return API.response(error_code=ErrorCode.REQUEST_TIMED_OUT)

    asked, replies = (None, REQUEST, API.request(broker_id=3)), []
    assert audited(API, lambda *_: API.response())(*asked) == API.response()
    audited(API, lambda *given: given[-1](API.response()))(*asked, replies.append)
    assert replies == [API.response()] and list(audited(API, lambda *_: steps)(*asked)()) == [1]
    for error in (KafkaError(ErrorCode.INVALID_REQUEST, "no"), asyncio.CancelledError()):
        with suppress(type(error)):
            await audited(API, lambda *_, error=error: later(error))(*asked)
    found = events()
    assert [one["result"] for one in found] == ["ok", "ok", "unknown", "failed", "unknown"]
    assert found[0].items() >= {"user": "ann", "host": "10.0.0.7", "client_id": REQUEST.client_id, "request": {"broker_id": 3}}.items()


def test_resets_are_audited_and_steady_commits_are_not(events):
    class Connection:
        session, peer = None, "10.0.0.7:5"

    api, replies = SERVED_APIS[ApiKey.OFFSET_COMMIT], []
    commit = audited(api, lambda *given: given[-1](api.response()))
    member, lone, tool = Connection(), Connection(), Connection()
    for second, connection in ((0, member), (1, lone), (2, tool), (50, lone), (100, lone), (101, tool)):
        services = Fake(broker=Fake(clock=Fake(now_ms=lambda second=second: second * 1000)))
        body = api.request(group_id="g", generation_id_or_member_epoch=3 if connection is member else -1)
        commit(services, Fake(connection=connection, client_id=str(second), route=REQUEST.route), body, replies.append)
    assert len(replies) == 6 and [one["client_id"] for one in events()] == ["1", "2", "101"]


def test_secrets_are_hidden(events):
    names = ("retention.ms", "super.users", "ssl.key.password", "listener.name.a.plain.sasl.jaas.config", "unknown")
    audited(API, lambda *_: API.response())(None, REQUEST, {"hmac": b"key", "configs": [{"name": name, "value": "1"} for name in names]})
    (shown,) = (one["request"] for one in events())
    assert [shown["hmac"], *(one["value"] for one in shown["configs"])] == [HIDDEN, "1", "1", HIDDEN, HIDDEN, HIDDEN]


def test_a_large_request_is_cut():
    shown = summary([["x"] * 1_500] * 1_000, lambda *_: True)
    assert shown[-1] == MORE and json.dumps(shown).count("x") < VALUES_MAX
