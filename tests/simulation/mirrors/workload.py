"""The workload `mirrors`: three whole nodes copy a source that changes at random, and promote the copy, while they are killed, frozen and cut off.

The model is the source itself. A promoted copy has the source's batches at their offsets, its aborted transactions and the offsets of its group.
Odd seeds force the promotion while the source goes on: then the copy is a prefix of the source, and its open transaction is aborted.
"""

from __future__ import annotations

from collections import Counter
from functools import partial

from broker.partition.copy_state import PROMOTED
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.batch import CONTROL_BIT, HEADER, TRANSACTIONAL_BIT
from chronik._kafka.records.builder import build_batch
from chronik._kafka.records.control import read_marker
from chronik._kafka.records.reader import Record
from tests.simulation.invariants import Broken, Invariant
from tests.simulation.mirrors.move import PRODUCER, TRANSACTIONS, Move, restored
from tests.simulation.mirrors.source import TOPIC, SourceLog
from tests.simulation.whole.events import Events
from tests.simulation.whole.process import WALL_MS

STEPS = 300
GAPS = (0,) * 12 + (5, 2**31, 2**33 + 1)
NEW = bytes(build_batch([Record(0, WALL_MS, b"new", b"new")], producer=(PRODUCER, 0, 0)))
"""The first batch of a client that has moved. The source's plain batches have the same producer id and sequence."""


def aborted_in(batches):
    """(producer id, first offset, offset of the marker) of each aborted transaction. Only one producer uses transactions.

    Raises Broken if the last one has no marker: consumers would wait for it, or read its records as committed.
    """
    aborted = []
    first_offset = None
    for offset, rest in batches:
        batch = restored(offset, rest)
        attributes = HEADER.unpack_from(batch)[5]
        if attributes & CONTROL_BIT:
            if first_offset is not None and not read_marker(batch).commit:
                aborted.append((TRANSACTIONS, first_offset, offset))
            first_offset = None
        elif attributes & TRANSACTIONAL_BIT and first_offset is None:
            first_offset = offset
    if first_offset is not None:
        raise Broken(f"TransactionWithoutEnd: the one that begins at offset {first_offset} has no marker")
    return aborted


class CopiedEnds(Invariant):
    """Remembers the highest high watermark that any replica has had, by partition of the mirrored topic."""

    def __init__(self, cluster):
        super().__init__(cluster)
        self.ends = Counter()

    def look(self, node, group):
        if group.log.topic == TOPIC:
            number = group.log.partition
            self.ends[number] = max(self.ends[number], node.partitions[group.group_id].high_watermark)


class Mirroring(Move):
    """`acknowledged`: the offset of NEW, by partition."""

    def __init__(self, seed):
        super().__init__(seed, 3, (0, 2**32 + 5), {})
        self.counts = self.cluster.counts
        self.force = seed % 2 == 1
        self.acknowledged = {}
        self.copied = CopiedEnds(self.cluster)
        self.cluster.invariants.all.append(self.copied)
        self.events = events = Events(self.cluster)
        events.kinds = [events.kill, events.kill, events.kill_all, events.freeze, events.isolate, events.restart_orderly, *[lambda: None] * 8]

    def run(self):
        try:
            self._begin()
            self._follow_the_source()
            self._check_completeness()
            self._kill_the_first_to_seal()
            if self.force:
                self._promote_by_force()
            else:
                self._promote_in_order()
            self.events.heal()
            self.wait(lambda: len(self.acknowledged) == len(self.groups) and not self.cluster.why_not_settled())
            for number in range(len(self.groups)):
                self._check_partition(number)
            self._check_group()
        finally:
            self.end()

    # Steps

    def _begin(self):
        """The log start of one partition lies inside its first batch, and moves when that is copied."""
        log = self.source.logs[1]
        self.write(log, 5)
        log.start += 2
        self.create()
        self.wait_for_copy()
        log.start += 1
        self._keep_producing()
        self.events.start()

    def _follow_the_source(self):
        for step in range(STEPS):
            if step == STEPS // 2:
                self.source.logs.append(SourceLog())
            self._change_source()
            self.run_for(0.05)
            self._check_group_limit()
        self.source.up = True

    def _change_source(self):
        log = self.random.choice(self.source.logs)
        chance = self.random.random()
        self.source.up = self.random.random() > (0.01 if self.source.up else 0.8)
        if chance < 0.02:
            log.elect()
        elif chance < 0.2:
            self.end_transaction(log)
        elif chance < 0.3:
            log.committed = self.random.choice((log.end, self.random.randint(log.start, log.end)))
        else:
            self.write(log, self.random.choice((1, 3, 8)), chance < 0.6, self.random.choice(GAPS))
        self.scheduler.trace(f"source {log.end} {log.committed}")

    def _write_backlog(self, log):
        """More than the copy fetches in a second or two."""
        for _ in range(40):
            self.write(log, 8)

    def _keep_producing(self):
        """A producer that was moved too early sends NEW to every replica, again and again."""
        for group in self.groups:
            for process in self.cluster.nodes.values():
                if process.serving and (partition := process.partitions.get(group)):
                    process.clock.run(partial(partition.append, memoryview(bytearray(NEW)), -1, partial(self._answered, partition)))
        self.scheduler.at(200_000, self._keep_producing)

    def _answered(self, partition, result):
        number = partition.index
        if result.error != ErrorCode.NONE:
            return
        self.scheduler.trace(f"ack {number} {result.base_offset}")
        if partition.copy_state.phase != PROMOTED:
            raise Broken(f"WrittenBeforePromotion: partition {number} has accepted a client's batch at offset {result.base_offset}")
        known = self.acknowledged.setdefault(number, result.base_offset)
        if known != result.base_offset:
            raise Broken(f"Duplicate: partition {number} has acknowledged one batch at the offsets {known} and {result.base_offset}")

    def _promote_in_order(self):
        """The operator asks too early: first a transaction is open in the source, then the copy is behind."""
        logs = self.source.logs
        for log in logs:
            self.end_transaction(log)
        late = self.random.choice(logs)
        self.write(late, transactional=True)
        self.wait(lambda: "a transaction is open" in self.promote().get("error", ""))
        self.end_transaction(late)
        self.wait_for_copy()
        for log in logs:
            self._write_backlog(log)
            log.committed = self.random.randint(log.start, log.end)
        self.wait(lambda: self.promote().get("promoted"))

    def _promote_by_force(self):
        for log in self.source.logs:
            self.write(log, transactional=True)
        self.wait_for_copy()
        self._keep_the_source_busy()
        self.wait(lambda: self.promote(force=True).get("promoted"))

    def _keep_the_source_busy(self):
        if not self.acknowledged:
            self.write(self.random.choice(self.source.logs), transactional=True)
            self.scheduler.at(self.random.randrange(1, 200_000), self._keep_the_source_busy)

    def _sealing(self):
        """The processes that lead a partition whose promotion has begun."""
        nodes = self.cluster.nodes.values()
        return [process for process in nodes if any(one.copy_state.phase and one.group.serving for one in process.partitions.values())]

    def _kill_the_first_to_seal(self):
        if sealing := self._sealing():
            self._check_sealed(sealing[0])
            self.counts["killed_while_promoting"] += 1
            self.scheduler.at(self.random.randrange(1, 600_000), partial(self.events._kill, sealing[0]))
        else:
            self.scheduler.at(5_000, self._kill_the_first_to_seal)

    # Checks

    def _check_group_limit(self):
        """A consumer that moves now must not skip records that are still to come."""
        for number, (offset, _) in enumerate(self.committed() or ()):
            if offset > self.copied.ends[number]:
                raise Broken(f"GroupAheadOfCopy: partition {number} ends at {self.copied.ends[number]}, the group has offset {offset}")

    def _is_called_complete(self):
        return self.ask("checked_status", "old", "").get("complete")

    def _check_completeness(self):
        """`mirror status` may call the copy complete only when it has all that the source had before the question."""
        self.wait(self._is_called_complete)
        self._write_backlog(self.random.choice(self.source.logs))
        self.wait(self._is_called_complete)
        for number, log in enumerate(self.source.logs):
            if self.copied.ends[number] < log.end:
                raise Broken(f"CompleteTooEarly: partition {number} ends at {self.copied.ends[number]}, the source at {log.end}")

    def _check_sealed(self, process):
        """Only a forced promotion may seal the copy before the end of the source. It is sealed at its last stable offset."""
        for partition in filter(None, map(process.partitions.get, self.groups)):
            state = partition.copy_state
            log = self.source.logs[partition.index]
            if self.force or not state.phase:
                continue
            if state.sealed_offset < partition.high_watermark and state.sealed_offset < log.end:
                raise Broken(f"PromotedWithOpenTransaction: a partition was sealed with a transaction from offset {state.sealed_offset} on")
            if state.sealed_offset != log.end:
                raise Broken(f"PromotedWhileBehind: a partition was sealed at {state.sealed_offset}, the source ends at {log.end}")

    def _check_partition(self, number):
        *copied, new = self.batches(number)
        if new != (self.acknowledged[number], NEW[16:]):
            raise Broken(f"LostRecord: partition {number} has acknowledged offset {self.acknowledged[number]}, but ends with {new}")
        expected = self.source_batches(number)
        own = [copied.pop()] if self.force and copied and copied[-1] not in expected else []
        if self.force:
            expected = expected[: len(copied)]
        if copied != expected:
            differing = sorted({offset for offset, _ in set(copied) ^ set(expected)})
            raise Broken(f"CopyDiffers: partition {number} and the source have other batches at the offsets {differing[:5]}")
        if own and read_marker(restored(*own[0])).commit:
            raise Broken(f"CommittedByPromotion: partition {number} has committed a transaction that is open in the source")
        aborted = aborted_in(copied + own)
        self.counts["copied"] += len(copied)
        self.counts["aborted"] += len(aborted)
        self.counts["aborted_by_promotion"] += len(own)
        for process in self.cluster.nodes.values():
            self._check_replica(process, number, aborted)

    def _check_replica(self, process, number, aborted):
        partition = process.partitions[self.groups[number]]
        name = f"partition {number} on node {process.id}"
        end = self.acknowledged[number] + 1
        if partition.log_start_offset != self.source.logs[number].start:
            raise Broken(f"StartDiffers: {name} begins at {partition.log_start_offset}, the source at {self.source.logs[number].start}")
        if partition.last_stable_offset != end:
            raise Broken(f"TransactionStaysOpen: {name} is stable up to {partition.last_stable_offset}, and ends at {end}")
        found = partition.producers.transactions.aborted.ranges(end)
        if found != aborted:
            raise Broken(f"AbortedDiffer: {name} has {found}, its batches say {aborted}")

    def _check_group(self):
        found = self.wait(self.committed)
        if not self.force and found != [(log.committed, -1) for log in self.source.logs]:
            raise Broken(f"GroupDiffers: it has {found} here, and {[log.committed for log in self.source.logs]} in the source")
        for number, offset in self.acknowledged.items():
            if found[number][0] > offset:
                raise Broken(f"GroupAheadOfCopy: partition {number} was promoted at {offset}, the group has offset {found[number][0]}")
