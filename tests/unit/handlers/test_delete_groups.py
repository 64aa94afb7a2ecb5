"""DeleteGroups (key 42)."""

from __future__ import annotations

import pytest

from chronik._kafka.errors import ErrorCode
from chronik._kafka.protocol._generated.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from tests.unit.handlers.fakes import Client
from tests.unit.handlers.group_world import commit


@pytest.mark.parametrize("version", range(4))
def test_deletes_empty_groups_with_their_offsets(client: Client, version: int) -> None:
    commit(client, 9)
    answer = client.call(DeleteGroupsRequest(groups_names=["g", "none"]), DeleteGroupsResponse, version)
    assert [(one.group_id, one.error_code) for one in answer.results] == [("g", 0), ("none", ErrorCode.GROUP_ID_NOT_FOUND)]
    assert client.call(DeleteGroupsRequest(groups_names=[]), DeleteGroupsResponse, version).results == []
