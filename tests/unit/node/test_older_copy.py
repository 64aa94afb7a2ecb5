"""An older copy of a data directory is recognised; the newest one never passes for it."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from broker.metadata.operations.operations import RegisterBroker
from broker.node import testimony, witness
from broker.node.testimony import Members, Recovered, Sighting
from broker.node.witness import PeersFile, StoredPeers
from chronik._kafka.errors import ErrorCode
from tests.support.examples import examples
from tests.unit.metadata.clusters import cluster
from tests.unit.wal.helpers import add, checkpoint, flush, new_store, open_store, write
from wal.filesystem import read_file, write_durably


@pytest.mark.parametrize(
    ("incarnation", "flushed_number", "damaged", "missing"),
    [(5, 100, False, ""), (4, 200, False, "a later start"), (5, 99, False, "later writes"), (5, 99, True, ""), (6, 99, False, "")],
)
def test_what_a_directory_lacks(incarnation: int, flushed_number: int, damaged: bool, missing: str) -> None:
    recovered = Recovered("disk", incarnation, flushed_number, damaged)
    assert recovered.lacks(Sighting("disk", 5, 100)) == missing
    assert not recovered.lacks(Sighting("replaced disk", 5, 100))


def test_the_wait_is_limited_only_when_the_cluster_can_work_without_the_absent_nodes() -> None:
    members = Members(all={1, 2, 3, 4, 5, 6}, voters={1, 2, 3, 4, 5})
    starting = {node: testimony.Testimony(node, "cluster") for node in (2, 6)}
    assert members.absent(1, starting) == {3, 4, 5} and not members.can_work(1, starting)
    assert members.can_work(1, starting | {3: testimony.Testimony(3, "cluster")})
    assert members.can_work(1, {7: testimony.Testimony(7, "cluster", takes_part=True)})


@pytest.mark.parametrize(("other", "saw_end"), [(65_538, True), (3, False), (65_537, False)])
def test_only_a_fellow_worker_may_end_together_with_a_node(other: int, saw_end: bool) -> None:
    ends_ms = {2: 9_000, other: 9_000, 4: 1_000}
    peers = {node: SimpleNamespace(node=node, responded_ms=end_ms, closed_ms=end_ms, has_ended=lambda: True) for node, end_ms in ends_ms.items()}
    context = SimpleNamespace(peers=peers, timing=SimpleNamespace(suspect_after=500))
    assert witness._saw_end(context, peers[2], own=1) is saw_end


def test_a_fellow_worker_is_awaited_unless_the_witness_is_one_too() -> None:
    def is_vouched_for(by: int, absent: set[int], incarnation: int = 5) -> bool:
        heard = {by: testimony.Testimony(by, "cluster", sightings={2: Sighting("disk", incarnation, saw_end=True)})}
        return testimony.is_vouched_for(2, Recovered("disk", 5, 100), heard, absent)

    assert is_vouched_for(1, {3, 65_539})
    assert not is_vouched_for(1, {3, 65_539}, incarnation=4)
    assert not is_vouched_for(1, {3, 65_538})
    assert is_vouched_for(131_074, {3, 65_538})


def test_a_damaged_file_of_peers_knows_nothing() -> None:
    fs, _, _ = new_store()
    file = PeersFile(fs, "/d")
    file.content = StoredPeers({2: Sighting("disk", 5, 100)}, {2: "node2:9093"})
    file.run()
    assert file.load() == file.content
    whole = read_file(fs, file.path)
    for damaged in (b"", whole[:-1], whole.replace(b"100", b"900")):
        write_durably(fs, file.path, damaged)
        assert file.load() == StoredPeers()


def test_a_second_start_with_the_same_number_and_addresses_is_refused() -> None:
    replica = cluster()
    first = RegisterBroker(9, "", 9092, "node9:9093", "d", incarnation=2, started_ms=1_000)
    assert not replica.run(first).error and not replica.run(first).error
    assert replica.run(replace(first, started_ms=2_000)).error == ErrorCode.STALE_BROKER_EPOCH
    assert not replica.run(replace(first, incarnation=3, started_ms=500)).error, "clocks may go back"


@pytest.mark.parametrize("seed", range(examples(10)))
def test_power_cuts_and_a_lost_checkpoint_do_not_make_a_directory_older(seed: int) -> None:
    random = Random(seed)
    fs, store, log = new_store()
    for _ in range(3):
        write(store, log, random.randrange(1, 60), 400)
        checkpoint(store)
    add(log)
    flush(store)
    seen = Sighting("disk", 5, store.flushed_number)
    if seed % 2:
        fs.remove("/d/" + max(name for name in fs.list("/d") if name.startswith("checkpoint")))
        fs.sync_directory("/d")
    fs.crash(random)
    assert not Recovered("disk", 5, open_store(fs).flushed_number).lacks(seen)
