"""The Kafka client of the commands: when it repeats a request, and when it must not."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from chronik._kafka.client.connection.client import Client, parse_servers
from chronik._kafka.client.connection.connection import UnansweredError
from chronik._kafka.client.errors import RefusedError, UnknownResultError, UnreachableError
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


@pytest.mark.parametrize("error", [RefusedError("a", ErrorCode.INVALID_REQUEST), UnreachableError("all down")], ids=repr)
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


def test_addresses() -> None:
    assert parse_servers("a:1, [::1]:2,") == [("a", 1), ("::1", 2)]
    for text in ("", "a", ":1", "a:b", "a:99999"):
        with pytest.raises(ValueError):
            parse_servers(text)
