"""DescribeUserScramCredentials (key 50)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from tests.unit.handlers.fakes import World


@pytest.mark.parametrize(("asked", "told"), [(["ann", "bob"], ["ann", "bob"]), (None, [""])])
async def test_each_user_has_the_error_of_a_refused_request(asked: list[str] | None, told: list[str]) -> None:
    """librdkafka crashes if the whole response has an error."""
    world = World()
    world.enforce()
    request = DescribeUserScramCredentialsRequest(users=None if asked is None else [UserName(name=name) for name in asked])
    response = await world.client("ann").acall(request, DescribeUserScramCredentialsResponse, 0)
    assert response.error_code == 0
    assert [(one.user, one.error_code) for one in response.results] == [(name, ErrorCode.CLUSTER_AUTHORIZATION_FAILED) for name in told]
