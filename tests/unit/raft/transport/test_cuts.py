"""A data stream that is cut again and again is logged."""

import logging
from types import SimpleNamespace

import pytest

from raft.api import Lane
from raft.transport.registry import Registry
from raft.wire import NodeIdentity


@pytest.mark.parametrize(("lanes", "logged"), [([Lane.DATA], [3, 10, 100, 200]), ([Lane.CONTROL, Lane.DATA], [])])
def test_only_cuts_of_the_data_lane_alone_are_counted(caplog, lanes, logged):
    registry = Registry(NodeIdentity(b"c" * 16, 1, 1), pytest.fail)
    for _ in range(250):
        for lane in lanes:
            session = SimpleNamespace(peer=2, lane=lane, outgoing=True, incarnation=1)
            registry.opened(session)
            registry.lost(session, "reset", refused=False)
    warnings = [record.getMessage().partition(",")[0] for record in caplog.records if record.levelno == logging.WARNING]
    assert warnings == [f"the data stream to node 2 was cut {count} times" for count in logged]
