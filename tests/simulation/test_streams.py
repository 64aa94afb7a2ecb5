"""Streams groups in the simulator. A failure names its seed: `make sim SEED=n WORKLOAD=streams` shows it again."""

from collections import Counter

import pytest

from broker.coordinator.groups.streams import group, heartbeat
from broker.coordinator.groups.streams.member import Current
from tests.simulation.cluster import run_seed
from tests.simulation.streams import STREAMS

pytestmark = pytest.mark.slow

DETAILS = heartbeat._details
EFFECTS = ("answer_lost", "group_commits", "member_died", "member_fenced", "promotions", "revocation_late")
MUTANTS = {
    "TwoOwners": (Current, "active_since", lambda *_: None),
    "TwoCopiesInOneProcess": (heartbeat, "_details", lambda caller, body, known: DETAILS(caller, body, known)._replace(process_id=body.member_id)),
    "went back": (group.StreamsGroup, "check_commit", lambda *_: None),
}


def test_seeds():
    counts = sum((run_seed(seed, STREAMS).counts for seed in range(6)), Counter())
    assert [name for name in EFFECTS if not counts[name]] == []


@pytest.mark.parametrize("finding", MUTANTS)
@pytest.mark.long
def test_broken_rules_are_noticed(finding, monkeypatch):
    monkeypatch.setattr(*MUTANTS[finding])
    with pytest.raises(Exception, match=finding):
        for seed in range(30):
            run_seed(seed, STREAMS)
