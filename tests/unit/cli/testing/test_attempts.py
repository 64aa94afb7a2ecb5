"""Retries of a test cluster's own requests."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from chronik._kafka.client.errors import LeaderRefusedError
from chronik._kafka.errors import ErrorCode
from cli.testing.attempts import retry

CLUSTER = SimpleNamespace(running=lambda: [SimpleNamespace(node_id=1)])


@pytest.mark.parametrize("code", [ErrorCode.OFFSET_NOT_AVAILABLE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION])
def test_a_new_leader_that_does_not_serve_yet_is_asked_again(code):
    assert retry(CLUSTER, "records", Mock(side_effect=[LeaderRefusedError("offsets", code), 7])) == 7
