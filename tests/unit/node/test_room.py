"""A task is refused, or ended, when the disks cannot hold what it has yet to write."""

from __future__ import annotations

from itertools import permutations
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from broker.backup.archive import Chain, Piece
from broker.config import WORKER_STRIDE
from broker.metadata.operations.operations import BeginMoves, StartTask
from broker.metadata.planning.room import Copy, Shortage, best_placement, shortages
from broker.metadata.records import Later, PartitionMove, Seam
from broker.metadata.tasks import FAILED, REASSIGN, RUNNING
from broker.node.administration.room import MARGIN_BYTES_MAX, PATIENCE_MS, Room, Space, Survey
from broker.partition.config import TopicConfig
from broker.refused import Refused
from broker.remote.spans import Span
from broker.restores.plan.sizing import disk_bytes, saved_bytes, with_later
from broker.restores.task.running import frees_disk_soon
from tests.support.examples import examples
from tests.unit.metadata.clusters import cluster
from wal.entry import group_id

pytestmark = pytest.mark.area("backup")

MIB = 1 << 20
NEEDED_BYTES = 96 * MIB


class Nodes:
    """Four nodes, each with a `Room`. Partitions have 100 MiB. Node 1 leads the metadata. `older`: nodes that do not know the question."""

    def __init__(self) -> None:
        self.replica = cluster()
        self.older = set()
        self.spawned = []
        self.now_ms = 0
        self.served, self.disks, self.logs, self.replicas = {}, {}, {}, {}
        self.rooms = {node: self._room(node) for node in (1, 2, 3, 4)}
        self.topic = self.image().topics["orders"]

    def image(self):
        return self.replica.machine.image

    def _room(self, node):
        partitions = self.image().topics["orders"].partitions
        self.logs[node] = {one.group_id: SimpleNamespace(size_bytes=100 * MIB) for one in partitions if node in one.replicas}
        self.disks[node] = SimpleNamespace(free_bytes=1 << 40, total_bytes=1 << 40, device=1)
        self.replicas[node] = {}
        base = SimpleNamespace(
            node_id=node,
            image=self.image,
            settings={},
            store=SimpleNamespace(groups=self.logs[node], space_needed_bytes=NEEDED_BYTES),
            links=SimpleNamespace(call=self._call, serve=lambda method, serve: self.served.update({node: serve})),
            tasks=SimpleNamespace(spawn=self.spawned.append),
            machine=SimpleNamespace(serving=node == 1),
            controller=SimpleNamespace(submit=self._submit),
            wall_time_ms=lambda: 1_000,
        )
        member = SimpleNamespace(replicas=SimpleNamespace(by_id=self.replicas[node]), restores=SimpleNamespace(saved_sizes=dict))
        room = Room(base, SimpleNamespace(member=member), SimpleNamespace(disk=self.disks[node], alive=lambda: frozenset(self.rooms)))
        room.serve()
        return room

    async def _call(self, node, method, payload, timeout_ms):
        if node in self.older:
            raise OSError("unknown method")
        return await self.served[node](1, payload)

    async def _submit(self, operation, timeout_ms):
        self.replica.run(operation).raise_error()

    def leave_room(self, node, mib):
        self.disks[node].free_bytes = NEEDED_BYTES + MARGIN_BYTES_MAX + mib * MIB

    def moves_to_node_4(self, count):
        chosen = [one for one in self.topic.partitions if 4 not in one.replicas][:count]
        assert len(chosen) == count
        return tuple(PartitionMove(self.topic.topic_id, one.partition, one.replicas, (*one.replicas[:-1], 4)) for one in chosen)

    async def task_after(self, ms):
        for _ in range(ms // 500):
            self.now_ms += 500
            for room in self.rooms.values():
                room.run(self.now_ms)
            while self.spawned:
                await self.spawned.pop()
        return self.image().tasks[max(self.image().tasks)]


async def test_moves_are_refused_only_if_they_do_not_fit():
    nodes = Nodes()
    moves = nodes.moves_to_node_4(2)
    nodes.leave_room(4, 200)
    await nodes.rooms[2].check_moves(moves, 10)
    nodes.leave_room(4, 199)
    with pytest.raises(Refused, match=r"the moves do not fit on the disks: node 4 needs 200\.0 MiB and has room for 199\.0 MiB") as caught:
        await nodes.rooms[2].check_moves(moves, 10)
    assert caught.value.code == "no_room" and "make the disk larger" in caught.value.hint


async def test_moves_away_from_a_full_disk_are_allowed():
    nodes = Nodes()
    for node in (1, 2, 3):
        nodes.disks[node].free_bytes = 0
    await nodes.rooms[1].check_moves(nodes.moves_to_node_4(2), 10)


async def test_the_data_of_a_deleted_topic_counts_as_room():
    nodes = Nodes()
    nodes.leave_room(4, 0)
    nodes.logs[4][group_id(bytes(range(16)), 0)] = SimpleNamespace(size_bytes=100 * MIB)
    await nodes.rooms[1].check_moves(nodes.moves_to_node_4(1), 10)


async def test_a_move_needs_no_room_for_uploaded_records():
    nodes = Nodes()
    (move,) = nodes.moves_to_node_4(1)
    segments = [SimpleNamespace(size_bytes=90 * MIB, end_offset=90), SimpleNamespace(size_bytes=10 * MIB, end_offset=100)]
    group = SimpleNamespace(log=SimpleNamespace(segments=lambda: segments))
    partition = SimpleNamespace(config=TopicConfig(tiered=True), tier=SimpleNamespace(end_offset=90), group=group)
    for node in move.current:
        nodes.replicas[node][group_id(move.topic_id, move.partition)] = partition
    nodes.leave_room(4, 10)
    await nodes.rooms[1].check_moves([move], 10)
    nodes.leave_room(4, 9)
    with pytest.raises(Refused, match=r"node 4 needs 10\.0 MiB"):
        await nodes.rooms[1].check_moves([move], 10)


@pytest.mark.parametrize(
    ("free", "devices", "room"), [((70, 71), (7, 7), 70), ((70, 71), (7, 8), 141), ((-5, -5), (7, 7), -5), ((-5, 71), (7, 8), 71)], ids=str
)
def test_a_machine_has_the_room_of_each_disk_of_its_workers_once(free, devices, room):
    spaces = {1 + number * WORKER_STRIDE: Space(free[number], device=devices[number]) for number in (0, 1)}
    assert Survey(Nodes().image(), TopicConfig, spaces).room() == {1: room}


async def test_a_node_of_an_older_release_is_not_judged():
    nodes = Nodes()
    nodes.leave_room(4, 0)
    nodes.older = {4}
    await nodes.rooms[1].check_moves(nodes.moves_to_node_4(1), 10)


async def test_a_task_gives_way_when_its_rest_no_longer_fits():
    nodes = Nodes()
    (move,) = nodes.moves_to_node_4(1)
    nodes.replica.run(StartTask(REASSIGN, "reassign", 1, (move,))).raise_error()
    nodes.leave_room(4, 0)
    assert (await nodes.task_after(PATIENCE_MS - 1_000)).state == RUNNING, "the figure may be older than a deletion"
    nodes.leave_room(4, 100)
    assert (await nodes.task_after(2 * PATIENCE_MS)).state == RUNNING
    nodes.leave_room(4, 30)
    nodes.logs[4][group_id(move.topic_id, move.partition)] = SimpleNamespace(size_bytes=70 * MIB)
    nodes.replica.run(BeginMoves(1, (move,))).raise_error()
    assert (await nodes.task_after(2 * PATIENCE_MS)).state == RUNNING, "its own writes have used the room"
    nodes.leave_room(4, 20)
    task = await nodes.task_after(2 * PATIENCE_MS)
    assert task.state == FAILED and "node 4 needs 30.0 MiB and has room for 20.0 MiB" in task.message
    assert nodes.image().topics["orders"].partitions[move.partition].replicas == move.current


def peak_of(order, machine):
    """The plain model: one copy after the other, each written before its old replica is deleted. None if the disk gets nothing."""
    level, peaks = 0, []
    for copy in order:
        written = [size for broker, size in copy.missing.items() if broker % WORKER_STRIDE == machine]
        level += sum(written)
        peaks += [level] if written else []
        level -= sum(size for broker, size in copy.freed.items() if broker % WORKER_STRIDE == machine)
    return max(peaks, default=None)


@pytest.mark.parametrize("seed", range(examples(200)))
def test_what_fits_in_some_order_passes_and_what_never_fits_is_found(seed):
    random = Random(seed)
    copies = []
    for _ in range(random.randint(1, 5)):
        size, (source, target) = random.randrange(100), random.sample((1, 2, 3, 1 + WORKER_STRIDE), 2)
        copies.append(Copy({target: size}, {source: size} if random.random() < 0.8 else {}, runs=False))
    for machine in (1, 2, 3):
        if peak_of(copies, machine) is None:
            assert not shortages(copies, {machine: -1})
            continue
        assert not shortages(copies, {machine: min(peak_of(order, machine) for order in permutations(copies))})
        growth = sum(size * sign for copy in copies for sign, sizes in ((1, copy.missing), (-1, copy.freed)) for size in sizes_on(sizes, machine))
        assert shortages(copies, {machine: growth - 1})


def sizes_on(sizes, machine):
    return [size for broker, size in sizes.items() if broker % WORKER_STRIDE == machine]


def test_a_move_between_the_workers_of_a_machine_needs_room_for_a_while():
    assert shortages([Copy({1 + WORKER_STRIDE: 50}, {1: 50})], {1: 49}) == [Shortage(1, 50, 49)]


def test_a_running_copy_cannot_wait_for_the_room_that_later_moves_free():
    copies = [Copy({1: 50}, {2: 50}), Copy({2: 80}, {1: 80}, runs=False)]
    assert shortages(copies, {1: 10}) == [Shortage(1, 50, 10)]


@pytest.mark.parametrize(("room", "fits"), [({1: 100, 2: 60, 3: 40}, True), ({1: 100, 2: 59, 3: 59}, False), ({1: 100, 2: 0}, True)])
def test_a_new_topic_is_judged_by_its_best_placement(room, fits):
    assert (not shortages(best_placement([40, 60], 2, (1, 2, 3), room), room)) == fits


def test_a_backup_counts_without_its_deleted_records_and_with_its_tiered_ones():
    def piece(size_bytes, end_offset):
        return Piece("name", 0, size_bytes, 0, end_offset, end_offset)

    chain = Chain(start=piece(9, 100), pieces=(piece(1_000, 200), piece(7, 200), piece(500, 300)))
    spans = (Span(0, 0, 200, 8_000, 0, 0, "", "", 0, 0, 0),)
    assert saved_bytes(Chain()) == 0
    assert saved_bytes(replace(chain, log_start_offset=150)) == 500 + 500
    assert saved_bytes(replace(chain, log_start_offset=50, spans=spans)) == 2_000 + 1_500


@pytest.mark.parametrize(
    ("seam", "skip_until_ms", "expected"),
    [(Seam(10, 10, True, 0), 0, 300), (Seam(10, 0, False, 0), 0, 400), (Seam(10, 20, True, 0), 0, 400), (Seam(10, 10, True, 0), 5, 100)],
    ids=["the same topic", "created again", "retention has passed the backup", "a span is skipped"],
)
def test_later_records_count_once(seam, skip_until_ms, expected):
    assert with_later(100, 300, Later(b"", (seam,), 0, skip_until_ms), 0) == expected


@pytest.mark.parametrize(("settings", "passes"), [({}, False), ({"tiered": True}, True), ({"tiered": True, "uploads_paused": True}, False)], ids=str)
def test_a_tiered_partition_needs_one_segment_and_waits_only_for_what_can_leave(settings, passes):
    config = TopicConfig(segment_bytes=10, **settings)
    log = SimpleNamespace(segments=lambda: [SimpleNamespace(end_offset=5), SimpleNamespace(end_offset=9)])
    partition = SimpleNamespace(config=config, group=SimpleNamespace(log=log), local_start_offset=0, last_stable_offset=9)
    assert disk_bytes(100, config) == (10 if passes else 100)
    assert frees_disk_soon(partition) == passes
    partition.local_start_offset = 5
    assert not frees_disk_soon(partition)
