"""The workload `older_disks`: the disk of one node goes back to a snapshot, while a node is behind and those that know better are away.

The absent nodes return within the time for which a starting node waits. So the older copy must be refused, and no acknowledged record may be lost.
Raft's invariants are not checked, so that a mutant shows the loss that a client would see.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from broker.config import NodeConfig
from chronik._base.errors import DataDirectoryError
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.clients import Producer
from tests.simulation.whole.cluster import HEAL_US, STEP_US, TOPICS, WholeCluster
from tests.simulation.whole.process import Process
from tests.support.memory_filesystem import MemoryFileSystem

PEER_WAIT_S = 15
LATE_S = 10
"""Longest time after which an absent node returns."""
KNOWN_AFTER_S = 1.6
"""Time after a flush until the other nodes have stored its number."""


def _with_peer_wait(config: NodeConfig) -> NodeConfig:
    return replace(config, raft=replace(config.raft, peer_wait_ms=1000 * PEER_WAIT_S))


class OlderDisks(WholeCluster):
    """`refusals`: the reason by node id, for the nodes that have found their directory out of date."""

    def __init__(self, seed: int, nodes: int = 0, rounds: int = 2) -> None:
        super().__init__(seed, nodes)
        self.rounds = rounds
        self.late = 0
        self.pace_us = SECOND_US
        self.refusals: dict[int, str] = {}
        for process in self.nodes.values():
            process.configure = _with_peer_wait

    def run(self) -> None:
        try:
            self.begin()
            for _ in range(self.rounds):
                self._round()
        finally:
            self.end()

    def _round(self) -> None:
        random = self.random
        older, behind, *witnesses = random.sample(list(self.nodes.values()), len(self.nodes))
        self.write(random.uniform(0.2, 2))
        sees_first_writes = random.random() < 0.3
        if not sees_first_writes:
            self._leave_behind(behind)
        snapshot, at_snapshot = older.files.clone(), self._position(older)
        if sees_first_writes:
            self.write(random.uniform(0.2, 2))
            self._leave_behind(behind)
        if random.random() < 0.25:
            self.counts["restarted_after_snapshot"] += 1
            older.crash()
            older.start()
            self.wait(lambda: older.serving)
        self.write(4)
        self.rest()
        is_older = self._position(older) > at_snapshot
        self.pass_time(KNOWN_AFTER_S)

        older.crash()
        for witness in witnesses:
            self._send_away(witness)
        newest = older.files.clone()
        self.put_back(older, snapshot)
        self._return(older, behind, witnesses)
        self.wait(lambda: older.id in self.refusals or older.serving)
        was_refused = self.refusals.pop(older.id, None) is not None
        if was_refused:
            self.put_back(older, newest)
            older.start()
        self.wait(lambda: all(process.serving for process in self.nodes.values()))
        self.check_records()
        if is_older and not was_refused:
            raise Broken(f"OlderCopyVotes: node {older.id} runs with a disk that has gone back")
        self.write(0)
        self._heal()
        self.check_records()

    def _position(self, process: Process) -> tuple[int, int]:
        return process.incarnation, process.store.flushed_number

    def _leave_behind(self, process: Process) -> None:
        way = self.random.choice(("killed", "paused", "cut_off", "rejected"))
        self.counts[f"behind_{way}"] += 1
        if way == "killed":
            process.crash()
        elif way == "paused":
            process.clock.stopped = True
        else:
            self.cut_off(process)
        if way == "rejected":  # a firewall closes its connections, as the end of each peer would
            for (dialler, target, _), session in list(self.network.sessions.items()):
                if process.id in (dialler, target):
                    self.network.close(session, "reset")

    def _send_away(self, process: Process) -> None:
        way = self.random.choice(("killed", "killed", "paused"))
        self.counts[f"witness_{way}"] += 1
        if way == "killed":
            process.crash()
        else:
            process.clock.stopped = True

    def _return(self, older: Process, behind: Process, witnesses: list[Process]) -> None:
        """The older copy and the node that is behind come first."""
        self.network.cuts.clear()
        for process in (older, behind):
            self.scheduler.at(self.random.randrange(1, SECOND_US), partial(self.bring_back, process))
        for process in witnesses:
            self.scheduler.at(self.random.randrange(1, LATE_S * SECOND_US), partial(self.bring_back, process))
        self.pass_time(LATE_S)

    # Steps, also for scenes

    def begin(self) -> None:
        """Start the nodes and the producers, and wait until all is replicated."""
        for process in self.nodes.values():
            process.start()
        for name in TOPICS:
            self.scheduler.at(SECOND_US, partial(self.administrator.create, name, 2))
        self._heal()

    def end(self) -> None:
        for process in self.nodes.values():
            process.clock.alive = False

    def producers(self) -> list[Producer]:
        return [producer for producers in self.topics.values() for producer in producers]

    def write(self, seconds: float) -> None:
        """Let the producers write from now on, and pass some time."""
        for producer in self.producers():
            producer.paused = False
            if producer.idle:
                producer.next_batch()
        self.pass_time(seconds)

    def rest(self) -> None:
        """Let the producers finish their batches, and send no more."""
        for producer in self.producers():
            producer.paused = True
        self.wait(lambda: all(producer.idle for producer in self.producers()))

    def pass_time(self, seconds: float) -> None:
        """Nodes that ask for a restart get it."""
        for _ in range(round(seconds * SECOND_US / STEP_US)):
            self.scheduler.run_until(self.scheduler.now_us + STEP_US)
            for process in self.nodes.values():
                if process.running and process.node is not None and process.node.restart.is_set():
                    process.crash()
                    process.start()

    def wait(self, condition: Callable[[], object]) -> float:
        """Return after how many seconds the condition was true."""
        began_us = self.scheduler.now_us
        while not condition():
            if self.scheduler.now_us > began_us + HEAL_US:
                raise Broken(f"NoProgress: {self.why_not_settled()}; refused: {self.refusals}")
            self.pass_time(STEP_US / SECOND_US)
        return (self.scheduler.now_us - began_us) / SECOND_US

    def cut_off(self, process: Process) -> None:
        others = self.nodes.keys() - {process.id}
        self.network.cuts.update(pair for other in others for pair in ((process.id, other), (other, process.id)))

    def bring_back(self, process: Process) -> None:
        if process.clock.alive and process.clock.stopped:
            process.clock.resume()
        process.start()

    def put_back(self, process: Process, snapshot: MemoryFileSystem) -> None:
        """Give a stopped node a disk with the files of a snapshot."""
        process.replace_disk()
        process.files.names, process.files._durable_names = snapshot.names, snapshot._durable_names

    def fail(self, process: Process, error: BaseException) -> None:
        if not isinstance(error, DataDirectoryError) or "is out of date" not in str(error):
            super().fail(process, error)
        self.counts["older_copy_refused"] += 1
        self.refusals[process.id] = str(error)
        process.crash("all")
