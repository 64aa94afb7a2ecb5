"""Consumer groups in the simulator. A failure names its seed: `make sim SEED=n WORKLOAD=consumers` shows it again."""

from collections import Counter

import pytest

from broker.coordinator.groups.consumer import group, member
from tests.simulation.cluster import run_seed
from tests.simulation.consumers import CONSUMERS

EFFECTS = ("answer_lost", "classic_in_consumer_group", "group_commits", "member_died", "member_fenced", "revocation_late", "upgrades")
MUTANTS = {
    "TwoOwners": (member, "_may_use", lambda owned, partitions: False),
    "StateGrows|NoProgress": (group, "_MEMBER_RECORDS", (group.RecordType.CURRENT, group.RecordType.TARGET)),
    "went back": (group.ConsumerGroup, "check_commit", lambda *_: None),
}


@pytest.mark.slow
def test_seeds():
    counts = sum((run_seed(seed, CONSUMERS).counts for seed in range(15)), Counter())
    assert [name for name in EFFECTS if not counts[name]] == []


@pytest.mark.slow
@pytest.mark.parametrize("finding", MUTANTS)
@pytest.mark.long
def test_broken_rules_are_noticed(finding, monkeypatch):
    monkeypatch.setattr(*MUTANTS[finding])
    with pytest.raises(Exception, match=finding):
        for seed in range(30):
            run_seed(seed, CONSUMERS)
