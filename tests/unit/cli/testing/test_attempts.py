"""Retries of a test cluster's own requests."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from chronik._kafka.client.errors import RefusedError
from chronik._kafka.errors import ErrorCode
from cli.testing.attempts import retry
from cli.testing.clusters import ClusterError

CLUSTER = SimpleNamespace(running=lambda: [SimpleNamespace(node_id=1)])


@pytest.mark.parametrize("code", [ErrorCode.OFFSET_NOT_AVAILABLE, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION])
def test_a_new_leader_that_does_not_serve_yet_is_asked_again(code):
    assert retry(CLUSTER, "records", Mock(side_effect=[RefusedError("offsets", code), 7])) == 7


def test_appended_records_are_not_sent_again():
    with pytest.raises(ClusterError, match="produce: NOT_ENOUGH_REPLICAS_AFTER_APPEND"):
        retry(CLUSTER, "produce", Mock(side_effect=[RefusedError("write", ErrorCode.NOT_ENOUGH_REPLICAS_AFTER_APPEND), 7]))
