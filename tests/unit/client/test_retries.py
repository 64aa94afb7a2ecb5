"""The Kafka client: when it repeats a request, and when it must not."""

from __future__ import annotations

import pickle
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from chronik._jobs import client as job_client
from chronik._kafka import client as library
from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.errors import (
    Cause,
    ClientError,
    LeaderRefusedError,
    NoBrokerError,
    RefusedError,
    UnansweredError,
    UnknownResultError,
    UnreachableError,
    refusal,
)
from chronik._kafka.client.retries import RETRIABLE, is_retriable
from chronik._kafka.errors import ErrorCode


def attempts(*results: Exception | str) -> tuple[Iterator[Exception | str], Client]:
    return iter(results), Client([("127.0.0.1", 1)], seconds=5)


@pytest.mark.parametrize(
    "error", [RefusedError("a", ErrorCode.NOT_LEADER_OR_FOLLOWER), UnansweredError("broken"), ConnectionRefusedError("down")], ids=repr
)
def test_temporary_errors_are_retried(error: Exception) -> None:
    results, client = attempts(error, "done")
    assert client.retry(lambda: _next(results)) == "done"


def test_a_change_that_may_have_been_made_is_not_repeated() -> None:
    results, client = attempts(UnansweredError("broken"), "done")
    with pytest.raises(UnknownResultError, match="may have been made"):
        client.retry(lambda: _next(results), repeatable=False)


@pytest.mark.parametrize("error", [RefusedError("a", ErrorCode.INVALID_REQUEST), NoBrokerError("all down")], ids=repr)
def test_final_errors_are_reported_at_once(error: Exception) -> None:
    results, client = attempts(error, "done")
    with pytest.raises(type(error)):
        client.retry(lambda: _next(results))


def test_the_last_error_is_reported_after_the_timeout() -> None:
    client = Client([("127.0.0.1", 1)], seconds=0)
    for error, reported in ((RefusedError("a", ErrorCode.NOT_COORDINATOR), RefusedError), (UnansweredError("broken"), UnreachableError)):
        results = iter([error] * 100)
        with pytest.raises(reported):
            client.retry(lambda results=results: _next(results))  # type: ignore[misc]


def _next(results: Iterator[Exception | str]) -> str:
    found = next(results)
    if isinstance(found, Exception):
        raise found
    return found


def test_errors_say_what_to_do() -> None:
    assert "start the missing nodes (NOT_ENOUGH_REPLICAS)" in str(RefusedError("write records to a-0", ErrorCode.NOT_ENOUGH_REPLICAS))
    assert str(RefusedError("a", ErrorCode.NOT_ENOUGH_REPLICAS, "the broker's words")) == "a: the broker's words (NOT_ENOUGH_REPLICAS)"
    assert str(RefusedError("a", 31)) == "a: CLUSTER_AUTHORIZATION_FAILED"


def test_each_front_end_adds_its_own_advice():
    error = RefusedError("topic a", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, "there is no such topic", Cause.NO_TOPIC)
    assert error.advised({Cause.NO_TOPIC: "create it"}) == "topic a: there is no such topic; create it (UNKNOWN_TOPIC_OR_PARTITION)"
    assert error.advised({Cause.NO_GROUP: "other"}) == str(error) == str(pickle.loads(pickle.dumps(error)))
    assert NoBrokerError("all down", Cause.NO_BROKER).advised({Cause.NO_BROKER: "start one"}) == "all down; start one"


def test_the_library_names_no_flag():
    """Only `chronik context` writes contexts, so their errors name it for all programs."""
    paths = [path for package in (library, job_client) for path in Path(package.__file__).parent.rglob("*.py")]
    texts = {path: path.read_text(encoding="utf-8") for path in paths}
    assert len(texts) > 30 and [path.name for path, text in texts.items() if re.search(r"--[a-z]{3}", text)] == ["contexts.py"]


def test_the_table_is_that_of_kafka():
    """The codes whose exception is a RetriableException in kafka-clients 4.4.0."""
    kafkas = [2, 3, 5, 6, 7, 9, 13, 14, 15, 16, 19, 20, 41, 51, 56, 70, 71, 72, 74, 75, 78, 80, 83, 84, 88, 89, 100, 103, 106, 122, 123, 133]
    assert sorted(RETRIABLE) == kafkas
    for code in range(1, 140):
        error = refusal(code, "a", kind=LeaderRefusedError)
        assert isinstance(error, ClientError) and is_retriable(error) == (code in kafkas)


def test_only_the_metadata_says_that_a_topic_is_missing():
    assert is_retriable(LeaderRefusedError("a", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
    assert not is_retriable(RefusedError("a", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))


def test_a_timeout_of_the_broker_repeats_only_what_is_repeatable():
    results, client = attempts(*[refusal(ErrorCode.REQUEST_TIMED_OUT, "a")] * 2, "done")
    with pytest.raises(UnknownResultError):
        client.retry(lambda: _next(results), repeatable=False)
    assert client.retry(lambda: _next(results)) == "done"


def test_addresses() -> None:
    assert parse_servers("a:1, [::1]:2,") == [("a", 1), ("::1", 2)]
    for text in ("", "a", ":1", "a:b", "a:99999"):
        with pytest.raises(ValueError):
            parse_servers(text)
