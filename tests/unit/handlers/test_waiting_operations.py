"""An operation that waits in a coordinator keeps its request alive, so it counts the request's size."""

import pytest

from broker.coordinator.runtime.backlog import Backlog
from broker.node.apis import SERVED_APIS
from chronik._kafka.protocol.api_keys import ApiKey
from tests.unit.handlers.group_world import GroupWorld
from tests.unit.handlers.rights import CASES, build

NAMES = ("JOIN_GROUP", "SYNC_GROUP", "HEARTBEAT", "LEAVE_GROUP", "OFFSET_COMMIT", "OFFSET_FETCH", "DELETE_GROUPS", "OFFSET_DELETE")


@pytest.mark.interpreted("replaces a method of Backlog")
@pytest.mark.parametrize("name", NAMES)
def test_the_backlog_counts_the_whole_request(name, monkeypatch):
    api, counted = SERVED_APIS[ApiKey[name]], []
    case = next(case for case in CASES if case.key == api.key)
    version = (case.versions or api.versions)[1]
    monkeypatch.setattr(Backlog, "admits", lambda backlog, size_bytes, ahead: counted.append(size_bytes))
    for padding in (0, 1_000):
        GroupWorld().client().send(api.key, version, build(api.request, case.body).encode(version) + bytes(padding))
    small, large = counted
    assert large >= small + 1_000
