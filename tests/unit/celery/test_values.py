"""URLs, names, routing keys and records of the transport for Celery."""

import re
import ssl
from datetime import UTC, datetime
from decimal import Decimal

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kombu import Connection

import chronik.celery  # noqa: F401
from chronik._celery.envelope import Envelope, from_record, is_early, to_record
from chronik._celery.routing import TOPIC, Binding, spot
from chronik._celery.settings import Names, read_settings
from chronik._jobs.dead_letters import resent
from chronik._kafka.records.reader import Record

WORDS = st.lists(st.sampled_from(["a", "b", "a+"]), min_size=1, max_size=4)
PATTERNS = st.lists(st.sampled_from(["a", "b", "a+", "*", "#"]), min_size=1, max_size=4)
STAMPS = st.sampled_from([None, 0.1, 2**80, float("inf"), "\ud800", Decimal("1.10"), datetime(2027, 1, 1, tzinfo=UTC)])


def fits(pattern, words):
    if not pattern:
        return not words
    if pattern[0] == "#":
        return any(fits(pattern[1:], words[skipped:]) for skipped in range(len(words) + 1))
    return bool(words) and pattern[0] in ("*", words[0]) and fits(pattern[1:], words[1:])


@given(PATTERNS, WORDS)
def test_a_topic_exchange_matches_word_by_word_and_is_read_where_it_is_written(pattern, words):
    binding, key = Binding("events", TOPIC, ".".join(pattern)), ".".join(words)
    assert binding.matches("events", key) == fits(pattern, words)
    if fits(pattern, words) and binding.spots() is not None:
        assert {spot("events", TOPIC, key), spot("events", None, key)} <= binding.spots()


@given(st.lists(st.text("a._-@: é" + "x" * 3, max_size=4) | st.just("_messages") | st.just("x" * 300), unique=True))
def test_different_queues_get_different_valid_topics(queues):
    names = Names("celery")
    topics = {names.topic(queue) for queue in queues}
    assert len(topics) == len(queues)
    assert all(re.fullmatch(r"[a-zA-Z0-9._-]{1,249}", topic) for topic in topics)
    assert not topics & {names.messages, names.bindings}


def test_a_url_gives_brokers_login_namespace_and_tls():
    settings = read_settings(Connection("chroniks://ada:p%40ss@one/shop?login_method=plain;chroniks://ada:p%40ss@[::1]:9093/shop"))
    assert settings.cluster.servers == (("one", 9092), ("::1", 9093))
    assert (settings.cluster.access.login.user, settings.cluster.access.login.password, settings.cluster.access.login.mechanism) == (
        "ada",
        "p@ss",
        "PLAIN",
    )
    assert settings.names.topic("mail") == "shop.mail"
    assert settings.cluster.access.tls.check_hostname


@pytest.mark.parametrize(
    ("options", "checked"),
    [(True, ssl.CERT_REQUIRED), ({"cert_reqs": ssl.CERT_OPTIONAL}, ssl.CERT_REQUIRED), ({"ssl_cert_reqs": ssl.CERT_NONE}, ssl.CERT_NONE)],
)
def test_certificates_are_checked_unless_that_is_turned_off(options, checked):
    assert read_settings(Connection("chronik://one", ssl=options)).cluster.access.tls.verify_mode == checked


@pytest.mark.parametrize(
    ("url", "options", "text"),
    [
        ("chronik://ada@one", {}, "needs a user and a password"),
        ("chronik://one/a.b", {}, "letters, digits and hyphens"),
        ("chronik://one", {"login_method": "AMQPLAIN"}, "choose from SCRAM"),
        ("chronik://one", {"ssl": {"ca_cert": "ca.pem"}}, "'ca_cert' is not supported"),
        ("chronik://one", {"ssl": {"ca_certs": "missing.pem"}}, "missing.pem"),
        ("chronik://one", {"transport_options": {"timeout": "5"}}, "number of seconds"),
    ],
)
def test_bad_settings_are_refused(url, options, text):
    with pytest.raises(ValueError, match=text):
        read_settings(Connection(url, **options))


@given(st.binary(), st.dictionaries(st.sampled_from(["task", "id", "eta", "é"]), st.none() | st.text() | st.integers()), STAMPS)
def test_a_message_comes_back_from_its_record(body, headers, stamp):
    headers |= {"stamp": stamp}
    message = Envelope(body, "application/x-python-serialize", "binary", headers, {"priority": 0}, "media", "video.large")
    assert from_record(to_record(message, 1), "queue") == message


@pytest.mark.parametrize("kombu", [None, b"", b"[]", b"{}", b"\xff", b'{"headers": 1}'])
def test_a_record_of_another_client_is_a_task_if_it_has_name_and_id(kombu):
    headers = [("task", b"add"), ("kombu", kombu)]
    assert from_record(Record(0, 1, None, b"[[1, 2], {}, {}]", [*headers, ("id", b"7")]), "queue").is_task
    assert not from_record(Record(0, 1, None, None, headers), "queue").is_task


def test_a_resent_task_does_not_wait_for_its_eta_again():
    task = Record(0, 0, None, b"", [("chronik.deliver.at", b"2027-01-01T00:00:00Z")])
    now_ms = 1_900_000_000_000
    assert not is_early(task, now_ms) and is_early(resent(task, "celery.workers"), now_ms)
