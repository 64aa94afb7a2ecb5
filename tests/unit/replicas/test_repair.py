"""Rebuilding damaged replicas: when, under which replica id, and where their files are kept."""

from __future__ import annotations

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from crc32c import crc32c

from broker.metadata.image import MetadataImage
from broker.metadata.records import PartitionSpec, ReplicaGeneration, TopicCreated
from broker.metadata.replication.membership import first_membership, own_replica
from broker.replicas.reassignment import METHOD_IS_MEMBER
from broker.replicas.repair import RETRY_MS, DamagedFiles, KeepFiles, Repair
from raft.core.membership import decode, encode, simple
from raft.core.replica_id import replica_of
from tests.unit.metadata.support import Disk, brokers, image_of, topic_id
from wal.entry import Entry, group_id
from wal.filesystem import RealFileSystem
from wal.logs.store import WalStore
from wal.settings import WalSettings

GROUP = group_id(topic_id(1), 0)
TOPIC = TopicCreated("t", topic_id(1), (PartitionSpec((2, 1, 3)),))


class FakeNode:
    """Node 1 with a damaged replica of t-0. Broker 2 leads, and returns `answer` to the question whether a majority works."""

    def __init__(self, directory: Path, answer: bytes | Exception = b"\x01", leader: int = 2) -> None:
        self.directory, self.answer = str(directory), answer
        self.image: MetadataImage = image_of(*brokers(3), TOPIC)
        self.disk = Disk()
        self.disk.submit_read = self._run  # type: ignore[method-assign]
        self.bumped: list[tuple[bytes, int]] = []
        self.rebuilt: list[tuple[bytes, int]] = []
        self.calls: list[tuple[int, str, bytes]] = []
        self.tasks: list[asyncio.Task[None]] = []
        log = SimpleNamespace(quarantined="a checksum is wrong", topic="t", partition=0)
        self.group = SimpleNamespace(group_id=GROUP, name="t-0", log=log, core=SimpleNamespace(replica=1))
        self.replicas = SimpleNamespace(
            node=1,
            groups={GROUP: self.group},
            store=SimpleNamespace(groups={}, quarantined={GROUP: log}),
            rebuild=lambda group, replica, _: self.rebuilt.append((group, replica)),
            driver=SimpleNamespace(is_open=lambda _: True),
            leaders=SimpleNamespace(leader_of=lambda _: (leader, 1)),
        )
        self.links = SimpleNamespace(call=self._call)
        self.controller = SimpleNamespace(bump_generation=self._bump)
        self.background = SimpleNamespace(spawn=lambda work, essential: self.tasks.append(asyncio.ensure_future(work)))

    def _run(self, job: Any, done: Any) -> None:
        job.run()
        done(None)

    async def _call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        self.calls.append((node, method, payload))
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer

    async def _bump(self, group: bytes, than: int) -> int:
        self.bumped.append((group, than))
        return than + 1

    async def look(self, repair: Repair, now_ms: int = 0) -> None:
        repair.run(now_ms)
        repair.run(now_ms)  # a second look meanwhile starts nothing
        await asyncio.gather(*self.tasks)
        self.tasks.clear()


def repair_of(node: FakeNode) -> Repair:
    parts: Any = (node.replicas, node.controller, lambda: node.image, node.links, node.background)
    return Repair(*parts, DamagedFiles(node.directory, f"{node.directory}/quarantine", node.disk))  # type: ignore[arg-type]


async def test_a_damaged_replica_is_rebuilt_under_a_new_id_and_its_files_are_kept(tmp_path: Path) -> None:
    wal = tmp_path / "wal" / "t"
    wal.mkdir(parents=True)
    for name in ("wal_0_00000001.log", "wal_0_00000002.log", "wal_1_00000001.log", "raft_0"):
        (wal / name).write_bytes(name.encode())
    node = FakeNode(tmp_path)
    await node.look(repair_of(node))
    assert node.calls == [(2, METHOD_IS_MEMBER, GROUP + (1).to_bytes(8, "big"))]
    assert node.bumped == [(GROUP, 0)]
    assert node.rebuilt == [(GROUP, 1 + (1 << 32))]
    (kept,) = (tmp_path / "quarantine").iterdir()
    assert sorted(path.name for path in kept.iterdir()) == ["wal_0_00000001.log", "wal_0_00000002.log"]
    assert len(list(wal.iterdir())) == 4  # the log deletes its old files itself


async def test_a_replica_on_node_0_stays_one_of_node_0(tmp_path: Path) -> None:
    node = FakeNode(tmp_path)
    node.replicas.node = 0
    node.group.core.replica = replica_of(0)
    node.image = image_of(*brokers(3), TopicCreated("t", topic_id(1), (PartitionSpec((2, 0, 3)),)))
    await node.look(repair_of(node))
    assert node.rebuilt == [(GROUP, replica_of(0, 1))]


async def test_a_damaged_replica_waits_until_a_majority_works_without_it(tmp_path: Path) -> None:
    node = FakeNode(tmp_path, answer=b"")
    repair = repair_of(node)
    await node.look(repair)
    node.answer = ConnectionRefusedError("node 2 does not answer")
    await node.look(repair, RETRY_MS - 1)
    assert len(node.calls) == 1  # not asked again so soon
    await node.look(repair, RETRY_MS)
    assert (len(node.calls), node.bumped, node.rebuilt) == (2, [], [])
    node.answer = b"\x00"
    await node.look(repair, 2 * RETRY_MS)
    assert node.rebuilt == [(GROUP, 1 + (1 << 32))]


@pytest.mark.parametrize("leader", [-1, 1])
async def test_a_damaged_replica_waits_for_another_leader(tmp_path: Path, leader: int) -> None:
    node = FakeNode(tmp_path, leader=leader)
    await node.look(repair_of(node))
    assert (node.calls, node.rebuilt) == ([], [])


async def test_an_only_replica_and_an_unassigned_one_are_not_rebuilt(tmp_path: Path) -> None:
    node = FakeNode(tmp_path)
    for replicas in ((1,), (2, 3)):
        node.image = image_of(*brokers(3), TopicCreated("t", topic_id(1), (PartitionSpec(replicas),)))
        await node.look(repair_of(node))
    assert (node.calls, node.rebuilt) == ([], [])


async def test_a_replica_id_assigned_before_a_crash_is_used(tmp_path: Path) -> None:
    """As after a crash between the two steps."""
    node = FakeNode(tmp_path)
    node.image = image_of(*brokers(3), TOPIC, ReplicaGeneration(1, 4, GROUP))
    await node.look(repair_of(node))
    assert (node.bumped, node.rebuilt) == ([], [(GROUP, 1 + (4 << 32))])


def test_files_of_an_unknown_log_are_moved_to_quarantine(tmp_path: Path) -> None:
    (tmp_path / "t").mkdir()
    (tmp_path / "t" / "wal_3_00000001.log").write_bytes(b"x")
    job = KeepFiles(str(tmp_path / "t"), 3, str(tmp_path / "kept"), True)
    job.run()
    job.run()
    assert (job.kept, list((tmp_path / "t").iterdir())) == (1, [])
    assert (tmp_path / "kept" / "wal_3_00000001.log").read_bytes() == b"x"
    KeepFiles(str(tmp_path / "no such topic"), 3, str(tmp_path / "kept"), True).run()


def opened(directory: Path) -> WalStore:
    return WalStore.open(RealFileSystem(), str(directory), WalSettings(journal_file_bytes=1 << 20, segment_piece_bytes=4096, reserve_bytes=0))


def settle(store: WalStore) -> None:
    """Run all flushes and background jobs."""
    while (job := store.next_flush() or store.next_background()) is not None:
        job.run()
        job.complete()


def test_a_rebuilt_log_survives_a_crash_with_its_new_id(tmp_path: Path) -> None:
    store = opened(tmp_path)
    log = store.create_group(GROUP, "t", encode(simple([1, 2, 3])))
    log.save_hard_state(4, 2)
    payload = b"x" * 2000
    log.append([Entry(4, index, 0, (payload,), len(payload), crc32c(payload), index - 1, 1) for index in range(1, 9)])
    settle(store)
    log.advance_commit(8)
    settle(store)
    store.close()
    (segment,) = (tmp_path / "wal" / "t").glob("wal_0_*.log")
    segment.unlink()

    store = opened(tmp_path)
    damaged = store.groups[GROUP]
    assert "is missing" in damaged.quarantined
    new_id = 1 + (1 << 32)
    damaged.install_snapshot(0, 0, 0, encode(first_membership((1, 2, 3), new_id)))
    damaged.quarantine("")
    settle(store)
    store._close_files()  # a crash: nothing more is written

    store = opened(tmp_path)
    rebuilt = store.groups[GROUP]
    assert (rebuilt.quarantined, rebuilt.first_index, rebuilt.last_index, rebuilt.next_offset) == ("", 1, 0, 0)
    assert rebuilt.hard_state.term == 4  # terms never decrease
    assert own_replica(rebuilt, 1) == new_id
    membership = decode(rebuilt.configurations[-1][1])
    assert (membership.voters, membership.learners) == ({2, 3}, {new_id})
    rebuilt.append([Entry(4, 1, 0, (payload,), len(payload), crc32c(payload), 0, 1)])
    settle(store)
    rebuilt.advance_commit(1)
    settle(store)
    store.close()
    assert opened(tmp_path).groups[GROUP].last_index == 1
