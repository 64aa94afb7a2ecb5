"""The workload `clocks`: the wall clocks of one, two or all nodes are wrong by weeks for a while, and are corrected.

Everything is kept for a week, so nothing may be deleted. That includes what was made meanwhile. In the end, all times are shortened to a
minute or less, and everything must go.
"""

from dataclasses import replace
from typing import NamedTuple

from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.odd_node import SHORTER, TIERED, WEEK_MS, OddNode

STAMPED = {"log.message.timestamp.type": "LogAppendTime", "log.roll.ms": "4000"}
BY_AGE_ONLY = {name: value for name, value in SHORTER.items() if name != "log.retention.bytes"}
DOWNTIME_MS = 35_000
"""An ordinary restart. Two of them make all offsets older than a minute."""
DELETION_US = 30 * SECOND_US


class Fault(NamedTuple):
    """`nodes`: how many have the wrong clock. `direction`: "ahead" or "behind". `begins`, `ends`: "running" or "stopped"."""

    nodes: int
    direction: str
    begins: str
    ends: str


class WrongClocks(OddNode):
    """`faults`: the fields of each `Fault`; by default, the seed chooses two."""

    def __init__(self, seed, faults=()):
        super().__init__(seed, ())
        self.faults = [Fault(*one) for one in faults] or [self._choose_fault() for _ in range(2)]
        for process in self.cluster.nodes.values():
            self._give_file(process, STAMPED, self.remote)

    def play(self):
        self._keep(WEEK_MS)
        self._configure({"moved": TIERED, "both": {"message.timestamp.type": "CreateTime"}})  # its producer has a right clock
        self._delete("remade")
        self._commit()
        self._wait("tiered records", lambda: all(self._partition(one, "moved").local_start_offset for one in self._serving()))
        self._wait_for_backup()
        self.kept = self._stored()
        for number, fault in enumerate(self.faults):
            self._play_fault(number, fault)
        self._check_that_all_expires()

    def _choose_fault(self):
        choice = self.random.choice
        return Fault(choice((1, 2, 3, 3)), choice(("ahead", "behind")), choice(("running", "stopped")), choice(("running", "stopped")))

    def _play_fault(self, number, fault):
        self.steps = self.faults[: number + 1]
        self.counts.update([f"clocks_{fault.nodes}", f"clocks_{fault.direction}", f"wrong_while_{fault.begins}", f"right_while_{fault.ends}"])
        others = [one for one in self.cluster.nodes.values() if one is not self.odd]
        wrong = [self.odd, *others][: fault.nodes]
        error_ms = self.random.randrange(2 * WEEK_MS, 500 * WEEK_MS)
        self._set_clocks(wrong, error_ms if fault.direction == "ahead" else -error_ms, fault.begins)
        self._lead_everything()
        self._make_one_of_each(number)
        self._check()
        self.kept |= self._stored()
        self._set_clocks(wrong, 0, fault.ends)
        self._wait_for_backup()
        self._check()

    def _set_clocks(self, processes, ahead_ms, state):
        """Running machines step one after the other."""
        if state == "stopped":
            self._stop(processes)
        for process in processes:
            process.clock_ahead_ms = ahead_ms
            self._pass(self.random.choice((0, 0, 1)))
        self._start(processes)
        self._pass(2)

    def _make_one_of_each(self, number):
        names = [f"made-{number}", f"deleted-{number}"]
        for name in names:
            self.cluster.administrator.create(name, 1)
        self._wait("new topics", lambda: all(name in self.cluster.topics for name in names))
        self._delete(names[1])
        self._commit()
        self._wait_for_backup()

    def _check_that_all_expires(self):
        for producers in self.cluster.topics.values():
            producers[0].paused = True
        self._keep(1_000)
        processes = list(self.cluster.nodes.values())
        for _ in range(2):
            self._stop(processes)
            for process in processes:
                process.time_shift_ms += DOWNTIME_MS
            self._start(processes)
        self._stop(processes)
        for process in processes:
            self._give_file(process, STAMPED | BY_AGE_ONLY, replace(self.remote, backup_keep_ms=4_000))
        self._start(processes)
        newest = self.archive.backups()[-1].number
        end_us = self.scheduler.now_us + DELETION_US
        while left := self._left(newest):
            if self.scheduler.now_us > end_us:
                raise Broken(f"KeptForEver: {sorted(left)}, after {self.faults}")
            self._pass(1)

    def _left(self, backup_number):
        """What has not expired yet, of the backups only those up to this number."""
        left = {one for one in self._stored() if one[0] not in ("records", "backup")}
        left |= {("backup", one.number) for one in self.archive.backups() if one.number <= backup_number}
        partitions = [self._partition(process, name) for process in self._serving() for name in self.cluster.topics]
        return left | {("records", one.topic) for one in partitions if one.log_start_offset < one.high_watermark}
