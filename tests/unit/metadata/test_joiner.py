"""Nodes that start together, late, again, and with a lost disk. Fake network, real files."""

from __future__ import annotations

import asyncio
import logging
import random
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from broker.config import Seed
from broker.metadata.joining.bootstrap import Member
from broker.metadata.joining.identity import Identity, IdentityStore, as_member, new_identity
from broker.metadata.joining.joiner import (
    METHOD_INFO,
    METHOD_JOIN,
    BootstrapResult,
    JoinAnswer,
    Joiner,
    JoinHandler,
    ask_registration_error,
    report_level,
    watch_registration,
)
from broker.metadata.operations.controller import Controller, sleep
from broker.metadata.operations.operations import RegisterBroker, StartTask
from chronik._base.errors import DataDirectoryError
from chronik._kafka.errors import ErrorCode
from raft.core.replica_id import replica_of
from tests.support.clock import ManualClock
from tests.support.examples import examples
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.metadata.support import Replica
from wal.entry import META_GROUP
from wal.filesystem import RealFileSystem, write_durably

SEEDS = tuple(Seed(n, f"node{n}:9093") for n in (1, 2, 3))


class Network:
    """Nodes by address. Nodes that are not `up` refuse connections."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.clock = ManualClock(0)
        self.nodes: dict[str, Node] = {}
        self.ids = 0
        self.lose_join_answers = 0

    def new_id(self) -> bytes:
        self.ids += 1
        return self.ids.to_bytes(16, "big")

    async def call(self, address: str, method: str, payload: bytes, timeout_ms: int) -> bytes:
        node = self.nodes.get(address)
        if node is None:
            raise ConnectionRefusedError
        if method == METHOD_INFO:
            return node.handler.info(node.number)
        assert method == METHOD_JOIN
        answer = await node.handler.join(payload)
        if self.lose_join_answers:
            self.lose_join_answers -= 1
            raise TimeoutError
        return answer

    async def explain(self, address: str) -> str:
        return "port 9093 is closed"


class Node:
    def __init__(self, network: Network, number: int, directory: str = "", seeds: tuple[Seed, ...] = SEEDS) -> None:
        self.network = network
        self.number = number
        self.address = f"node{number}:9093"
        path = network.path / (directory or str(number))
        path.mkdir(exist_ok=True)
        self.store = IdentityStore(RealFileSystem(), str(path))
        self.replica = Replica()
        self.replica.group.mark_dirty = lambda: network.clock.call_later(1, self.replica.settle)  # type: ignore[method-assign]
        self.voters: list[Member] = []
        self.learners: list[Member] = []
        self.membership_works = True
        controller = Controller(number, self.replica.machine, self._no_call, network.clock, network.new_id)
        self.found: dict[int, str] = {}
        members = lambda: (self.voters, self.learners)  # noqa: E731
        self.controller = controller
        registration = RegisterBroker(number, "", 9092, self.address, "")
        self.joiner = Joiner(registration, seeds, self.store, network.call, network.explain, network.clock, network.new_id)
        self.handler = JoinHandler(self.replica.machine, controller, self.store.load, self.joiner.seeds, members, self._add, self.found.__setitem__)

    async def _no_call(self, node: int, method: str, payload: bytes, timeout_ms: int) -> bytes:
        raise ConnectionRefusedError

    async def _add(self, replica: int, address: str) -> bool:
        if self.membership_works and Member(replica, address) not in self.learners:
            self.learners.append(Member(replica, address))
        return self.membership_works

    def up(self) -> None:
        self.network.nodes[self.address] = self

    def start(self) -> asyncio.Task[BootstrapResult]:
        self.up()
        return asyncio.ensure_future(self.joiner.run(data_exists=False))

    async def become_first(self) -> None:
        """What the composition root does with `creating`."""
        identity = await finish(self.network, self.start())
        assert identity.identity.state == "creating"
        self.replica.lead()
        self.voters.append(Member(self.number, self.address))
        self.store.save(as_member(identity.identity))
        await finish(self.network, self.controller.create_cluster(identity.identity.cluster_id))
        mine = RegisterBroker(self.number, "", 9092, self.address, identity.identity.directory_id, generation=0)
        await finish(self.network, self.controller.register_broker(mine))


async def finish(network: Network, awaitable: Any) -> Any:
    task = asyncio.ensure_future(awaitable)
    await network.clock.until(task)
    assert task.done()
    return task.result()


@pytest.fixture
async def network(tmp_path: Path) -> Network:
    """Node 1 has created a cluster. Nodes 2 and 3 have no cluster yet."""
    network = Network(tmp_path)
    Node(network, 2).up()
    Node(network, 3).up()
    await Node(network, 1).become_first()
    del network.nodes["node2:9093"], network.nodes["node3:9093"]
    return network


async def test_first_start_of_three(tmp_path: Path) -> None:
    network = Network(tmp_path)
    nodes = {n: Node(network, n) for n in (1, 2, 3)}
    tasks = {n: nodes[n].start() for n in (2, 3)}
    await network.clock.until(tasks[2], 5_000)
    assert not any(task.done() for task in tasks.values())
    assert nodes[2].joiner.reasons == (
        "Seed node 1@node1:9093 unreachable: port 9093 is closed",
        "node 2 waits, with its Kafka port closed, until node 1 answers; start it, or correct its address: "
        "only the lowest id in seed_nodes creates a cluster",
    )
    await nodes[1].become_first()
    for n, task in tasks.items():
        result = await finish(network, task)
        identity = nodes[1].store.load()
        assert identity is not None
        assert (result.identity.state, result.identity.cluster_id, result.identity.generation) == ("joined", identity.cluster_id, 0)
        assert result.voters == (Member(1, "node1:9093"),) and Member(n, f"node{n}:9093") in result.learners
        assert nodes[n].store.load() == result.identity and nodes[n].joiner.reasons == ()
    assert set(nodes[1].replica.machine.image.brokers) == {1, 2, 3}


async def test_lowest_seed_waits_until_all_seeds_answer(tmp_path: Path) -> None:
    network = Network(tmp_path)
    task = Node(network, 1).start()
    Node(network, 2).up()
    await network.clock.until(task, 60_000)
    assert not task.done()
    Node(network, 3).up()
    result = await finish(network, task)
    assert result.identity.state == "creating" and result.identity.cluster_id


async def test_join_is_repeated_after_a_lost_response_and_a_crash(network: Network) -> None:
    network.lose_join_answers = 1
    node = Node(network, 2)
    first = await finish(network, node.start())
    again = await finish(network, Node(network, 2).start())  # the same directory, in state `joined`
    assert again.identity == first.identity
    node.store.save(as_member(again.identity))
    last = await finish(network, Node(network, 2).start())
    assert last == BootstrapResult(as_member(first.identity))


async def test_lost_disk_is_refused_until_the_old_broker_is_removed(network: Network) -> None:
    first = await finish(network, Node(network, 2).start())
    with pytest.raises(DataDirectoryError, match="unregister 2"):
        await finish(network, Node(network, 2, "new disk").start())
    await finish(network, network.nodes["node1:9093"].controller.unregister_broker(2))
    result = await finish(network, Node(network, 2, "new disk").start())
    assert (first.identity.generation, result.identity.generation) == (0, 1)
    assert Member(replica_of(2, 1), "node2:9093") in result.learners


async def test_removed_broker_finds_out_that_it_is_refused(network: Network) -> None:
    """The leader no longer contacts it, so it asks any node. Followers redirect it to the leader."""
    first = await finish(network, Node(network, 2).start())
    leader = network.nodes["node1:9093"]
    own = RegisterBroker(2, "", 9092, "node2:9093", first.identity.directory_id, generation=0)

    def ask(*addresses: str) -> Any:
        return finish(network, ask_registration_error(network.call, addresses, own))

    assert await ask("node9:9093") is None  # nobody answers
    assert await ask("node9:9093", "node1:9093") is None
    await finish(network, leader.controller.unregister_broker(2))
    assert "was removed from the cluster" in str(await ask("node9:9093", "node1:9093"))
    other = Node(network, 3)
    other.up()
    other.replica.machine.image = leader.replica.machine.image
    other.replica.machine.on_leader_change(1, 1)
    assert "was removed from the cluster" in str(await ask("node3:9093"))


async def test_wiped_first_node_does_not_create_a_second_cluster(network: Network) -> None:
    old = network.nodes["node1:9093"]
    network.nodes["node2:9093"] = old  # a node of the old cluster still answers as node 2
    old.number = 2
    with pytest.raises(DataDirectoryError, match="unregister 1"):
        await finish(network, Node(network, 1, "wiped").start())


async def test_join_waits_until_the_membership_can_change(network: Network) -> None:
    network.nodes["node1:9093"].membership_works = False
    node = Node(network, 2)
    task = node.start()
    await network.clock.until(task, 10_000)
    assert not task.done() and "the change of membership is not committed yet" in node.joiner.reasons[0]
    network.nodes["node1:9093"].membership_works = True
    assert (await finish(network, task)).identity.generation == 0


async def test_log_lines_and_reasons(network: Network, caplog: pytest.LogCaptureFixture) -> None:
    first = network.nodes.pop("node1:9093")
    node = Node(network, 2)
    with caplog.at_level(logging.WARNING, "chronik_cluster"):
        task = node.start()
        await network.clock.until(task, 9_000)
    assert caplog.messages.count("Seed node 1@node1:9093 unreachable: port 9093 is closed") == 1  # logged once, not per attempt
    network.nodes["node1:9093"] = first
    network.lose_join_answers = 1
    with caplog.at_level(logging.WARNING, "chronik_cluster"):
        await finish(network, task)
    assert "Failed to join cluster: Timeout (node1:9093)" in caplog.messages


async def test_seed_redirects_to_the_leader(network: Network) -> None:
    leader = network.nodes["node1:9093"]
    follower = Node(network, 3)
    follower.store.save(Identity(1, "member", 3, "d3", leader.replica.machine.image.cluster_id, 0))
    follower.replica.machine.install(leader.replica.machine.applied_index, leader.replica.machine.snapshot())
    follower.replica.machine.on_leader_change(1, 1)
    follower.up()
    answer = msgspec.msgpack.decode(await follower.handler.join(msgspec.msgpack.encode(RegisterBroker(2, "", 1, "a:1", "d"))), type=JoinAnswer)
    assert (answer.error, answer.leader_address) == (ErrorCode.NOT_CONTROLLER, "node1:9093")
    assert (await finish(network, Node(network, 2).start())).identity.state == "joined"
    refused = msgspec.msgpack.decode(await leader.handler.join(b"\xc1"), type=JoinAnswer)
    assert refused.error == ErrorCode.INVALID_REQUEST


async def test_waiting_is_cancellable(network: Network) -> None:
    network.nodes.clear()
    task = Node(network, 2).start()
    await network.clock.until(task, 1_000)
    task.cancel()
    assert isinstance((await asyncio.gather(task, return_exceptions=True))[0], asyncio.CancelledError)


def test_identity_file(tmp_path: Path) -> None:
    store = IdentityStore(RealFileSystem(), str(tmp_path))
    assert store.load() is None
    identity = new_identity(5, "d")
    store.save(identity)
    assert store.load() == identity and not store.repair()
    (tmp_path / "node.json.copy").unlink()
    assert "is missing" in store.repair()
    (tmp_path / "node.json.copy").unlink()
    (tmp_path / "node.json").write_bytes(b'{"format_version": 2, "state": "member", "node_id": 5, "directory_id": "d"}')
    with pytest.raises(DataDirectoryError, match="format version 2"):
        store.load()
    for damaged in (b"", b"{", b'{"node_id": "x"}', b"\xff"):
        (tmp_path / "node.json").write_bytes(damaged)
        with pytest.raises(DataDirectoryError, match="is damaged"):
            store.load()


@pytest.mark.slow
@pytest.mark.parametrize("damaged", ["node.json", "node.json.copy"])
def test_identity_survives_damage_to_one_of_its_files(damaged: str) -> None:
    files = MemoryFileSystem(Random(1))
    files.mkdir("/d")
    store = IdentityStore(files, "/d")
    store.save(new_identity(5, "d"))
    old = files.open(f"/d/{damaged}").pread(4096, 0)
    identity = msgspec.structs.replace(as_member(new_identity(5, "d")), meta_generation=1, replica_generations=((bytes(META_GROUP), 1),))
    store.save(identity)

    def check(trial: MemoryFileSystem) -> None:
        store = IdentityStore(trial, "/d")
        assert store.load() == identity and store.repair()
        assert store.load() == identity and not store.repair()

    for position in range(files.size(f"/d/{damaged}")):
        trial = files.clone()
        trial.flip_bit(f"/d/{damaged}", position, position % 8)
        check(trial)
        trial = files.clone()
        trial.open(f"/d/{damaged}", write=True).truncate(position)
        check(trial)
    trial = files.clone()
    write_durably(trial, f"/d/{damaged}", old)
    check(trial)  # as after a crash between the two writes: the newer file counts


async def test_damaged_metadata_gets_a_new_replica(network: Network) -> None:
    """The old replica may have voted, and acknowledged entries that are lost."""
    node = Node(network, 2)
    joined = await finish(network, node.start())
    identity = as_member(joined.identity)
    answer = await finish(network, node.joiner.replace_meta(identity, damaged=0))
    assert answer.replica_of(2) == replica_of(2, 1) and Member(replica_of(2, 1), "node2:9093") in answer.learners
    again = await finish(network, node.joiner.replace_meta(identity, damaged=0))
    assert again.replica_of(2) == replica_of(2, 1), "a retry changes nothing"
    later = await finish(network, node.joiner.replace_meta(identity, damaged=1))
    assert later.replica_of(2) == replica_of(2, 2) and (bytes(META_GROUP), 2) in later.replica_generations
    assert network.nodes["node1:9093"].replica.machine.image.brokers[2].generation == 0, "its partitions keep their replicas"


async def test_damaged_metadata_does_not_keep_a_node_from_starting(network: Network) -> None:
    node = Node(network, 2)
    joined = await finish(network, node.start())
    network.nodes.clear()
    assert await finish(network, node.joiner.replace_meta(as_member(joined.identity), damaged=0)) is None


async def test_find_members_returns_only_addresses_that_answer(network: Network) -> None:
    """Seeds and `__meta` may contain old addresses."""
    first = network.nodes["node1:9093"]
    cluster_id = first.replica.machine.image.cluster_id
    moved = Node(network, 5)
    moved.store.save(Identity(1, "member", 5, "d5", cluster_id, 0))
    network.nodes["moved5:9093"] = moved
    first.voters += [Member(4, "gone4:9093"), Member(5, "moved5:9093"), Member(2, "node2:9093")]
    assert await finish(network, Node(network, 2).joiner.find_members(cluster_id)) == {1: "node1:9093", 5: "moved5:9093"}


async def test_registration_without_a_leader_stores_the_address(network: Network) -> None:
    cluster_id = network.nodes["node1:9093"].replica.machine.image.cluster_id
    follower = Node(network, 3)
    follower.store.save(Identity(1, "member", 3, "d3", cluster_id, 0))
    follower.replica.machine.image = network.nodes["node1:9093"].replica.machine.image
    follower.up()
    member = RegisterBroker(2, "", 9092, "moved2:9093", "d2", generation=0, cluster_id=cluster_id)
    stranger = msgspec.structs.replace(member, node_id=7, cluster_id="another")
    for registration in (member, stranger):
        assert await finish(network, ask_registration_error(network.call, ["node3:9093"], registration)) is None
    assert follower.found == {2: "moved2:9093"}
    replaced = msgspec.structs.replace(member, node_id=1, directory_id="not the one that is registered")
    refusal = await finish(network, ask_registration_error(network.call, ["node3:9093"], replaced))
    assert "is registered with data directory" in str(refusal), "a refusal needs no leader"
    joining = msgspec.structs.replace(replaced, generation=-1)  # the old broker may have been removed without this node knowing
    assert await finish(network, ask_registration_error(network.call, ["node3:9093"], joining)) is None


async def test_registration_is_checked_only_without_a_leader(network: Network) -> None:
    leaders = [True, True, False, True, False]
    asked: list[int] = []

    async def ask() -> None:
        asked.append(len(leaders))
        if not leaders:
            raise DataDirectoryError("it was removed")

    with pytest.raises(DataDirectoryError, match="it was removed"):
        await finish(network, watch_registration(network.clock, lambda: leaders.pop(0), ask))
    assert asked == [2, 0]


async def test_the_feature_level_is_reported_to_each_leader_until_the_cluster_uses_it() -> None:
    """The first leader has an older version, which ignores the level. The third one got its image from an older version."""
    replica, clock = Replica(), ManualClock(0)
    replica.lead()
    new = RegisterBroker(1, "h", 9092, "h:9093", "d", feature_level=1)
    replica.run(msgspec.structs.replace(new, feature_level=0))
    reports: list[int] = []

    class Controller:
        async def register_broker(self, registration: RegisterBroker) -> int:
            term = replica.machine.term
            reports.append(term)
            replica.run(registration if term > 1 else msgspec.structs.replace(registration, feature_level=0))
            if len(reports) == 2:
                replica.machine.on_leader_change(2, 2)
            elif len(reports) == 3:
                replica.machine.on_leader_change(3, 3)
            elif len(reports) == 4:
                replica.run(StartTask("restart", "restart", 1, nodes=(1,)))
            return 0

    task = asyncio.ensure_future(report_level(clock, replica.machine, Controller(), new))  # type: ignore[arg-type]
    await clock.until(task)
    assert task.done() and reports == [1, 1, 2, 3]


async def test_settings_are_published_again_for_a_node_that_was_upgraded() -> None:
    """Its image may come from a snapshot of the older version, which has no settings."""
    replica, clock = Replica(), ManualClock(0)
    replica.lead()
    own = RegisterBroker(1, "h", 9092, "h:9093", "d", settings={"log.retention.ms": "-1"})
    other = RegisterBroker(2, "g", 9092, "g:9093", "e")
    replica.run(msgspec.structs.replace(own, settings=None))  # as an older leader stores it
    replica.run(other)
    known: list[int] = []

    class Controller:
        async def register_broker(self, registration: RegisterBroker) -> int:
            before = replica.machine.image.brokers
            replica.run(registration)
            assert replica.machine.image.brokers is not before, "a record is written although the leader knows it all"
            known.append(len(replica.machine.image.published()))
            replica.run(msgspec.structs.replace(other, settings={}))
            return 0

    await clock.until(asyncio.ensure_future(report_level(clock, replica.machine, Controller(), own)))  # type: ignore[arg-type]
    assert known == [1, 2]
    assert replica.machine.image.published() == {1: own.settings, 2: {}}


async def pass_time(network: Network, span_ms: int) -> None:
    await finish(network, sleep(network.clock, span_ms))


@pytest.mark.parametrize("seed", range(examples(10)))
async def test_of_seeds_without_ids_only_the_lowest_creates_a_cluster(tmp_path: Path, seed: int) -> None:
    rng, network = random.Random(seed), Network(tmp_path)
    numbers, starts = rng.sample(range(9), 3), {}
    for number in numbers:
        assert not any(start.done() for start in starts.values())
        seeds = tuple(Seed(one if one == number and rng.random() < 0.5 else -1, f"node{one}:9093") for one in rng.sample(numbers, 3))
        starts[number] = Node(network, number, seeds=seeds).start()
        await pass_time(network, rng.randrange(1, 3000))
    await pass_time(network, 5000)
    assert {number: start.result().identity.state for number, start in starts.items() if start.done()} == {min(numbers): "creating"}
    for start in starts.values():
        start.cancel()


async def test_a_seed_without_an_id_leads_to_its_cluster_while_others_are_down(network: Network) -> None:
    node = Node(network, 0, seeds=(Seed(-1, "node3:9093"), Seed(-1, "node1:9093"), Seed(0, "node0:9093")))
    assert (await finish(network, node.start())).identity.state == "joined"


async def test_a_name_that_may_stand_for_several_nodes_creates_no_cluster(tmp_path: Path) -> None:
    network = Network(tmp_path)
    node = network.nodes["all:9093"] = Node(network, 1, seeds=(Seed(-1, "all:9093"),))
    start = node.start()
    await pass_time(network, 5000)
    assert "may stand for several nodes" in node.joiner.reasons[-1]
    assert start.cancel()
