"""Input that is valid, but would match nothing or something else: it is understood, refused, or named in a warning."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from broker.io.log_levels import TARGETS, parse_levels
from chronik._kafka.client.errors import RefusedError
from chronik._kafka.errors import ErrorCode
from cli import debug, restore
from cli.config import load
from cli.ctl import acl, quota, user
from cli.ctl.exits import CommandError
from cli.ctl.times import parse_time
from cli.exits import StartError

NOW = datetime(2026, 12, 17, 9, 30, tzinfo=UTC)


def names(topic=None, group=None):
    return acl._names(topic and [topic], group and [group], None, False, None)


@pytest.mark.parametrize(("topic", "prefix"), [("orders*", False), ("orders.*", True), ("a,b", False), ("*", True), ("'a'", False), ("a\r", False)])
def test_an_acl_that_no_topic_could_match_is_refused(topic, prefix):
    with pytest.raises(CommandError, match=r"no topic can have the name .* --prefix"):
        acl._check_can_match("ann", names(topic), prefix)


@pytest.mark.parametrize(
    ("principal", "group", "warned"),
    [
        ("ann", "app-*", True),
        ("ann", "a,b", True),
        ("ann,bob", "g", True),
        ("Group:ops", "g", True),
        ("app-*", "g", True),
        ("*", "*", False),
        ("CN=ann,O=shop", "my group", False),
    ],
)
def test_other_names_of_acls_may_be_any_text(capsys, principal, group, warned):
    acl._check_can_match(principal, names("*", group), False)
    assert ("matches only" in capsys.readouterr().err) == warned


def test_a_principal_in_any_case():
    assert {acl._principal(text) for text in ("ann", "User:ann", "user:ann", "USER:ann")} == {"User:ann"}


@pytest.mark.parametrize(("name", "warned"), [("User:ann", True), ("app-*", True), ("<default>", True), ("*", False), ("ann", False)])
def test_names_of_quotas(capsys, name, warned):
    quota._warn_of_names(name, None)
    assert bool(capsys.readouterr().err) == warned


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le"])
def test_a_file_of_users_from_windows(tmp_path, capsys, encoding):
    (tmp_path / "users").write_bytes("ann=pä=s#s\r\n  # bob=x\r\n".encode(encoding))
    assert user._read_passwords(str(tmp_path / "users")) == {"ann": "pä=s#s"}
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("line", ['ann="s3cret"', "ann=s3cret ", "ann=x # s3cret", "ann=s3cret\t#old", "export ann=s3cret", '"ann=s3cret"'])
def test_quotes_blanks_and_comments_in_a_file_of_users_are_named(tmp_path, capsys, line):
    (tmp_path / "users").write_text(line)
    assert user._read_passwords(str(tmp_path / "users")) == dict([line.split("=")])
    warning = capsys.readouterr().err.replace(str(tmp_path), "")
    assert "line 1" in warning and "s3cret" not in warning


@pytest.mark.parametrize(("text", "warned"), [("2026-12-17T10:30", True), ("179749980000000", True), ("2026-12-17T09:30:20", False), ("1h", False)])
def test_a_time_in_the_future(capsys, text, warned):
    parse_time(text, NOW)
    assert ("is in the future" in capsys.readouterr().err) == warned


def test_a_restore_at_a_time_in_the_future(capsys):
    restore.read_request("file:///backup", "2h")
    assert capsys.readouterr().err == ""
    restore.read_request("file:///backup", "2999-01-01")
    assert "--restore-at '2999-01-01' is in the future" in capsys.readouterr().err


def test_targets_of_logs():
    assert [parse_levels(text) for text in ("raft=debug", "Chronik-Raft = DEBUG")] == [{"chronik_raft": 10}] * 2
    assert parse_levels("chronik=debug") == dict.fromkeys(TARGETS, 10)
    assert "nothing logs under the target 'chronik_rafts'" in load({"log": "chronik_rafts=debug"}, {}, None).warnings[0]
    assert load({"log": "asyncio=debug"}, {}, None).warnings == load({}, {"RUST_LOG": "hyper=warn"}, None).warnings == []


@pytest.mark.parametrize(("text", "warned"), [("User:a,User:b", True), ("User:a;b", True), ("user:a", True), ("User:CN=a,O=b; User:c", False)])
def test_super_users_that_are_nobody(text, warned):
    warnings = load({"kafka_setup": True}, {}, None, {"super.users": text}).warnings
    assert any("matches no user" in one for one in warnings) == warned


def test_a_dump_from_above_its_end(tmp_path):
    with pytest.raises(StartError, match="swap"):
        debug.dump(tmp_path, "text", debug.DumpOptions("200", "100"))


def test_an_invalid_topic_has_its_reason():
    assert "letters, digits" in str(RefusedError("topic 'a b'", ErrorCode.INVALID_TOPIC_EXCEPTION))
