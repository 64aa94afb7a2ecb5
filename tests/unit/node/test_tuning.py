"""The keys of docs/operations/tuning.md reach the parts of a whole node, and what cannot work is refused."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from broker.config import MIB
from broker.settings.broker import BROKER_SETTINGS, REPLACE_AFTER
from broker.settings.definition import parse
from chronik._kafka.errors import KafkaError
from cli.config import ConfigError, load, node_config
from tests.path_costs.many_partitions import Nodes

KEYS = {
    "cluster.raft.election_timeout_max_ms": 2_000,
    "cluster.raft.commit_batch_size": 100,
    "cluster.raft.commit_batch_timeout_ms": 5,
    "cluster.raft.max_pending_entries": 10_000,
    "cluster.raft.max_pending_bytes": MIB,
    "cluster.storage.log_cache_size": 256 * MIB,
    "cluster.storage.snapshot_retention": 4,
}


def test_the_keys_act_in_a_node() -> None:
    given = node_config(load(KEYS, {}, None))
    nodes = Nodes(lambda config: replace(config, raft=given.raft, storage=replace(given.storage, snapshot_dir=Path("data/snapshots"))))
    nodes.stop()
    process = nodes.processes[0]
    member, driver = process.member, process.driver._settings
    assert (driver.timing[2], driver.gather_ms, driver.max_uncommitted_entries) == (2_000, 5, 10_000)
    assert process.store.settings.flush_entries_max == 100 and member.memory_parts()["log cache"][1] == 256 * MIB
    member.memory.pending_bytes_changed(MIB + 1)
    assert process.node is not None and process.node.base.pressure.paused
    for index in range(1, 7):
        member.meta.files.store.write(index, 1, b"state")
    assert len(process.files.list("data/snapshots")) == 4


def test_the_stored_state_of_coordinators_shrinks_with_the_memory_budget() -> None:
    nodes = Nodes(lambda config: replace(config, kafka={**config.kafka, "queued.max.request.bytes": str(256 * MIB)}))
    nodes.stop()
    parts = nodes.processes[0].member.memory_parts()
    assert [parts[f"state machine of {kind}"][1] for kind in ("groups", "transactions")] == [128 * MIB] * 2


@pytest.mark.parametrize(("key", "value"), [("cluster.raft.pre_vote", False), ("cluster.raft.election_timeout_max_ms", 1_100)])
def test_settings_that_disturb_elections_are_refused(key: str, value: int) -> None:
    with pytest.raises(ConfigError) as caught:
        load({key: value}, {}, None)
    assert caught.value.problems[0].startswith(key)


def test_a_node_is_not_replaced_while_it_restarts() -> None:
    definition = BROKER_SETTINGS[REPLACE_AFTER]
    assert [parse(definition, text) for text in ("-1", "60000")] == [-1, 60_000]
    with pytest.raises(KafkaError, match="at least 60000, or -1"):
        parse(definition, "3600")
