"""The lowest term for which a replica campaigns has two sources: its topic, and a start after an outage."""

from __future__ import annotations

from tests.unit.raft.stage import Stage


def test_a_jump_that_is_called_off_leaves_the_term_that_the_topic_requires():
    stage = Stage()
    elections = stage.driver.elections
    elections.skip_to(stage.group, 100)
    elections.require_term(stage.group, 7)
    assert stage.core.term_min == 100
    elections.skip_to(stage.group, 0)
    assert stage.core.term_min == 7
