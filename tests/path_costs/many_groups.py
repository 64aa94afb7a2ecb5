"""`python -m tests.path_costs.many_groups --groups 1000 10000`: costs of many Raft groups on three nodes, and time to elect all leaders.

Three drivers run in one process in simulated time: each callback is timed, and the clock of its node advances by its duration. A node
that is overloaded therefore falls behind, as on a real machine. `--slowdown 1.5` simulates three nodes on two cores. Disks are in memory, with 1 ms
per flush. Not included: gRPC, the garbage collector, and the broker's work per partition, except for announcements of leaders.

Printed for each number of groups: seconds until every group has a leader (after creation, after the loss of a node, after a restart of all), has
committed a record, and is replicated to a restarted node; the longest callback of the event loops meanwhile; and the share of a core that an idle
node uses.
"""

from __future__ import annotations

import argparse
import gc
import heapq
import logging
import time
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any

from crc32c import crc32c

from raft.api import Lane, Proposal
from raft.core.core import Role
from raft.core.membership import encode, simple
from raft.driver import Driver, DriverSettings, World
from raft.group import RaftGroup
from raft.wire import LeaderNews, NodeIdentity
from tests.support.memory_filesystem import MemoryFileSystem
from wal.api import AppliedState
from wal.entry import META_GROUP, Entry, EntryKind, GroupId, group_id
from wal.logs.store import WalStore
from wal.settings import WalSettings

NODES = (1, 2, 3)
CLUSTER_ID = b"many-groups-of-1"
MESSAGE_US, FLUSH_US = 200, 1000
GIVE_UP_S = 60
RECORD = b"x" * 100
RECORD_CRC = crc32c(RECORD)
SETTINGS = WalSettings(journal_file_bytes=32 << 20, reserve_bytes=0)


class Loops:
    """One event loop per node. Callbacks take their real duration times `slowdown`."""

    def __init__(self, slowdown: float) -> None:
        self.slowdown = slowdown
        self.now_us = 0.0
        self.busy_until_us = dict.fromkeys(NODES, 0.0)
        self.spent_us = dict.fromkeys(NODES, 0.0)
        self.longest_us = 0.0
        self._started: float | None = None
        self._events: list[tuple[float, int, int, Callable[[], Any]]] = []
        self._sequence = 0

    def time_us(self) -> float:
        """The current time for the running callback."""
        return self.now_us if self._started is None else self.now_us + (time.thread_time() - self._started) * 1e6 * self.slowdown

    def at(self, node: int, delay_us: float, callback: Callable[[], Any]) -> None:
        """Run `callback` on the loop of `node`. 0 = a disk thread, which takes no time from the loops."""
        self._sequence += 1
        heapq.heappush(self._events, (self.time_us() + delay_us, self._sequence, node, callback))

    def run(self, until: Callable[[], bool], seconds: float) -> float:
        """Run until a condition is true, at most `seconds`. Returns the passed seconds."""
        start = self.now_us
        while self._events and self.now_us - start < seconds * 1e6 and not until():
            at, sequence, node, callback = heapq.heappop(self._events)
            if node and self.busy_until_us[node] > at:
                heapq.heappush(self._events, (self.busy_until_us[node], sequence, node, callback))
                continue
            self.now_us = at
            if not node:
                callback()
                continue
            self._started = time.thread_time()
            callback()
            took = (time.thread_time() - self._started) * 1e6 * self.slowdown
            self._started = None
            self.busy_until_us[node] = at + took
            self.spent_us[node] += took
            self.longest_us = max(self.longest_us, took)
        return (self.now_us - start) / 1e6


class Machine:
    """Replicates one small record on request; `applied` counts them."""

    apply_bytes_max = 8 << 20

    def __init__(self) -> None:
        self.applied = 0

    def collect(self, max_bytes: int) -> Proposal | None:
        return Proposal(EntryKind.DATA, (RECORD,), len(RECORD), RECORD_CRC, 1)

    def apply(self, entries: Sequence[Entry]) -> None:
        self.applied += sum(entry.kind == EntryKind.DATA for entry in entries)

    def restore(self, state: AppliedState | None) -> int:
        return 0

    def capture(self) -> AppliedState | None:
        return None

    def nothing(self, *_: object) -> None: ...

    on_leadership = on_leader_change = on_flushed = on_progress = install = nothing

    def snapshot(self) -> bytes:
        return b""


class Node:
    """Implements Clock, Disk and Network for its driver, and receives its events."""

    def __init__(self, cluster: Cluster, node: int, files: MemoryFileSystem, incarnation: int) -> None:
        self.cluster = cluster
        self.node = node
        self.alive = True
        self.loops = cluster.loops
        self.files = files
        self.store = WalStore.open(files, "data", SETTINGS)
        self.machines: dict[GroupId, Machine] = {}
        self.driver = Driver(NodeIdentity(CLUSTER_ID, node, incarnation), self.store, World(self, self, self, Random(node)), DriverSettings(), self)
        self.driver.set_peers(set(NODES))

    def open(self, group: GroupId, preferred: bool) -> None:
        group_log = self.store.groups.get(group) or self.store.create_group(group, "t", encode(simple(NODES)))
        machine = self.machines[group] = Machine()
        found = self.driver.open_group(group_log, machine, self.node, self)
        if preferred:
            self.driver.elections.prefer(found)

    # Clock

    def now_ms(self) -> int:
        return int(self.loops.time_us() // 1000)

    def call_later(self, delay_ms: int, callback: Callable[[], None]) -> None:
        self.loops.at(self.node, delay_ms * 1000, lambda: self.alive and callback())

    def call_soon(self, callback: Callable[[], None]) -> None:
        self.call_later(0, callback)

    # Disk

    def submit_flush(self, job: Any, done: Callable[[BaseException | None], None]) -> None:
        def work() -> None:
            if self.alive:
                job.run()
                self.call_soon(lambda: done(None))

        self.loops.at(0, FLUSH_US, work)

    submit_background = submit_read = submit_catch_up = submit_flush

    # Network

    def send_request(self, peer: int, lane: Lane, parts: Sequence[Any]) -> bool:
        return self._send(peer, self.cluster.nodes[peer].driver.on_request, lane, parts)

    def send_answer(self, peer: int, lane: Lane, parts: Sequence[Any]) -> bool:
        return self._send(peer, self.cluster.nodes[peer].driver.on_answer, lane, parts)

    def _send(self, peer: int, deliver: Callable[[int, Lane, memoryview], None], lane: Lane, parts: Sequence[Any]) -> bool:
        data = memoryview(b"".join(parts))
        receiver = self.cluster.nodes[peer]
        self.loops.at(peer, MESSAGE_US, lambda: receiver.alive and deliver(self.node, lane, data))
        return receiver.alive

    def ready(self, peer: int, lane: Lane, outgoing: bool) -> bool:
        return True

    def end_incoming(self, peer: int, lane: Lane) -> None: ...

    def send_snapshot(self, peer: int, group: GroupId, index: int, term: int, done: Callable[[bool], None]) -> None:
        done(False)

    # DriverEvents and GroupOwner

    def on_fatal(self, error: BaseException) -> None:
        raise error

    def on_leader(self, group: RaftGroup) -> None:
        cluster = self.cluster
        if group.serving:
            cluster.led[group.group_id] = self.node
            self.driver.post.publish(LeaderNews(group.group_id, group.term, self.node, NODES))
        elif cluster.led.get(group.group_id) == self.node and group.core.role != Role.LEADER:
            del cluster.led[group.group_id]

    def nothing(self, *_: object) -> None: ...

    on_news = on_flush = on_peer_lost = on_peer_silent = on_snapshot_needed = on_snapshot_received = nothing


class Cluster:
    """`led`: the serving leader of each group, if there is one."""

    def __init__(self, count: int, slowdown: float) -> None:
        self.loops = Loops(slowdown)
        self.led: dict[GroupId, int] = {}
        self.groups = [META_GROUP, *(group_id(b"t" * 16, number) for number in range(count))]
        self.nodes: dict[int, Node] = {}
        self._incarnations = dict.fromkeys(NODES, 1)
        for node in NODES:
            self.nodes[node] = Node(self, node, MemoryFileSystem(Random(node)), 1)
        self._start_all()

    def _start_all(self) -> None:
        for node in self.nodes.values():
            node.driver.start()
            for peer in NODES:
                if peer < node.node:
                    self._connect(node.node, peer)

    def _connect(self, newer: int, older: int) -> None:
        """Sessions in both directions."""
        numbers = self._incarnations
        for lane in Lane:
            for dialler, acceptor in ((newer, older), (older, newer)):
                self.loops.at(acceptor, 0, partial(self.nodes[acceptor].driver.on_session_open, dialler, lane, False, numbers[dialler]))
                self.loops.at(dialler, 200, partial(self.nodes[dialler].driver.on_session_open, acceptor, lane, True, numbers[acceptor]))

    def create(self) -> float:
        """Open all groups on all nodes, a hundred at a time. Returns the seconds until all have leaders."""
        for node in self.nodes.values():
            for first in range(0, len(self.groups), 100):
                self.loops.at(node.node, 0, lambda node=node, first=first: self._open(node, first))  # type: ignore[misc]
        return self._until_led()

    def _open(self, node: Node, first: int) -> None:
        for number, group in enumerate(self.groups[first : first + 100], first):
            node.open(group, number % len(NODES) == node.node - 1)

    def _until_led(self) -> float:
        self.loops.longest_us = 0
        return self.loops.run(lambda: len(self.led) == len(self.groups), GIVE_UP_S)

    def produce(self) -> float:
        """Propose one record in each group, all at once. Returns the seconds until the leaders have applied all."""
        machines = [self.nodes[node].machines[group] for group, node in self.led.items()]
        expected = sum(machine.applied for machine in machines) + len(machines)
        for node in self.nodes.values():
            if node.alive:
                self.loops.at(node.node, 0, lambda node=node: [g.mark_dirty() for g in node.driver.groups.values() if g.serving])  # type: ignore[misc]
        self.loops.longest_us = 0
        return self._run_until(lambda: sum(machine.applied for machine in machines) >= expected)

    def restart(self, node: int) -> float:
        """Restart the killed node with its files. Returns the seconds until it has applied everything."""
        again = self._open_again(node)
        again.driver.start()
        for peer in NODES:
            if peer != node:
                self._connect(node, peer)
        self.loops.longest_us = 0
        applied = [(again.machines[group], self.nodes[leader].machines[group]) for group, leader in self.led.items()]
        return self._run_until(lambda: all(mine.applied >= leaders.applied for mine, leaders in applied))

    def _open_again(self, node: int) -> Node:
        """A new process with the files of the node."""
        self._incarnations[node] += 1
        again = self.nodes[node] = Node(self, node, self.nodes[node].files, self._incarnations[node])
        for group in self.groups:
            again.open(group, False)
        return again

    def restart_all(self) -> float:
        """Kill and restart all nodes. Returns the seconds until all groups have leaders again, after the logs were opened."""
        self.led = {}
        for number, node in self.nodes.items():
            node.alive = False
            node.files.crash(Random(number), "all")
        for number in NODES:
            self._open_again(number)
        self._start_all()
        return self._until_led()

    def _run_until(self, reached: Callable[[], bool]) -> float:
        """Like `Loops.run`, but checks the condition only every 10 ms, because the check is slow."""
        start = self.loops.now_us
        while not reached() and self.loops.now_us - start < GIVE_UP_S * 1e6:
            self.loops.run(lambda: False, 0.01)
        return (self.loops.now_us - start) / 1e6

    def idle(self, seconds: float) -> float:
        """The share of a core that an idle node uses."""
        self.loops.run(lambda: False, 3)
        before = sum(self.loops.spent_us.values())
        self.loops.run(lambda: False, seconds)
        return (sum(self.loops.spent_us.values()) - before) / sum(node.alive for node in self.nodes.values()) / (seconds * 1e6)

    def kill(self, victim: int) -> float:
        """Kill a node. Returns the seconds until all groups have leaders again."""
        self.nodes[victim].alive = False
        self.nodes[victim].files.crash(Random(victim), "all")
        self.led = {group: node for group, node in self.led.items() if node != victim}
        for node in self.nodes.values():
            if node.alive:
                for lane in Lane:
                    for outgoing in (True, False):
                        self.loops.at(node.node, 1000, lambda node=node, lane=lane, outgoing=outgoing: self._lose(node, victim, lane, outgoing))  # type: ignore[misc]
        return self._until_led()

    def _lose(self, node: Node, victim: int, lane: Lane, outgoing: bool) -> None:
        node.driver.on_session_lost(victim, lane, outgoing, outgoing)


def measure(count: int, slowdown: float) -> None:
    cluster = Cluster(count, slowdown)

    def told(seconds: float) -> str:
        missing = len(cluster.groups) - len(cluster.led)
        return f"{f'{missing} without a leader' if missing else f'{seconds:.1f} s'}, longest callback {cluster.loops.longest_us / 1000:.0f} ms"

    print(f"{count} groups", flush=True)
    print(f"  created: all led after {told(cluster.create())}", flush=True)
    print(f"  idle: {cluster.idle(5):.1%} of a core", flush=True)
    print(f"  a record for each: all committed after {told(cluster.produce())}", flush=True)
    print(f"  a node killed: all led after {told(cluster.kill(3))}", flush=True)
    print(f"  idle without it: {cluster.idle(5):.1%} of a core", flush=True)
    print(f"  a record for each: all committed after {told(cluster.produce())}", flush=True)
    print(f"  the node is back: all replicated after {told(cluster.restart(3))}", flush=True)
    print(f"  all nodes restarted: all led after {told(cluster.restart_all())}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--groups", type=int, nargs="+", default=[1000, 10_000])
    parser.add_argument("--slowdown", type=float, default=1.5)
    options = parser.parse_args()
    logging.basicConfig(level=logging.INFO, filename="/dev/null")
    gc.disable()
    for count in options.groups:
        measure(count, options.slowdown)


if __name__ == "__main__":
    main()
