"""Roll, retention, compaction and catch-up together: on random histories, and with a power cut at every change of a disk."""

from __future__ import annotations

import os
import pickle
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.property.log_life import CONFIG, HOUR, TRANSACTIONAL, Life, Replica
from tests.simulation.files import SimFileSystem
from tests.support.examples import examples
from tests.support.memory_filesystem import Keep
from tests.unit.replicas.compacted import Inside
from tests.unit.wal.helpers import settle
from wal.segments.segment import segment_name

SETTINGS = {
    "compacted": (True, False),
    "deletes": (True, False),
    "retention_ms": (-1, HOUR // 2, 3 * HOUR),
    "retention_bytes": (-1, 0, 10_000),
    "segment_bytes": (500, 25_000, 1 << 20),
    "delete_retention_ms": (0, HOUR),
    "min_compaction_lag_ms": (0, HOUR),
    "min_cleanable_ratio": (0.0, 0.5),
}
replicas = st.integers(0, 1)
produce = st.tuples(st.just("produce"), st.sampled_from((1, 2, *TRANSACTIONAL)), st.text("abcdABCD", min_size=1, max_size=4), st.integers(0, 4))
other = st.one_of(
    st.tuples(st.just("end"), st.sampled_from(TRANSACTIONAL), st.booleans()),
    st.sampled_from([("configure", name, value) for name, values in SETTINGS.items() for value in values]),
    st.tuples(st.sampled_from(("compact", "compact", "roll")), replicas),
    st.tuples(st.just("catch_up"), st.sampled_from((1, 100))),
    st.sampled_from([("expire",), ("wait", HOUR)]),
)
cuts = st.none() | st.tuples(replicas, st.integers(0, 60), st.sampled_from(("none", "random", "all")))


@pytest.mark.timeout(900)
@settings(max_examples=int(os.environ.get("CHRONIK_LOG_HISTORIES", examples(15))), deadline=None)
@given(st.lists(st.tuples(produce, other, other, cuts), min_size=8, max_size=25))
def test_replicas_agree_with_the_model(rounds: list[Any]) -> None:
    life = Life([SimFileSystem(Random(at)) for at in (0, 1)])
    for *steps, last, cut in rounds:
        for step in steps:
            life.run(step)
        life.run(last, cut)
    life.config = CONFIG
    for producer in TRANSACTIONAL:
        life.run(("end", producer, False))
    for step in 3 * [("wait", 2 * HOUR), ("produce", 1, "z", 0), ("catch_up", 100), ("compact", 0), ("compact", 1)]:
        life.run(step)
    ledger = life.ledger
    newest = [ledger.records[offset] for offset in sorted(ledger.newest.values()) if offset >= ledger.start_offset]
    for replica in life.replicas:
        assert replica.check(ledger, life.wall_ms) == [record for record in newest if record.value is not None]


HISTORY = (
    ("produce", 1, "abc", 0),
    ("produce", 4, "ad", 1),
    ("catch_up", 100),
    ("roll", 0),
    ("end", 4, False),
    ("produce", 2, "aB", 4),
    ("compact", 0),
    ("catch_up", 100),
    ("compact", 1),
    ("wait", 2 * HOUR),
    ("produce", 1, "ac", 0),
    ("compact", 0),  # removes the tombstone
    ("produce", 5, "e", 3),
    ("roll", 0),
    ("wait", 2 * HOUR),
    ("produce", 1, "ffg", 0),
    ("end", 5, True),
    ("produce", 1, "G", 0),
    ("configure", "retention_ms", HOUR),
    ("expire",),
    ("compact", 0),
    ("catch_up", 100),  # installs a start inside a transaction, then gets compacted entries
    ("compact", 1),
)


class WatchedDisk(SimFileSystem):
    """Calls `watch` before each write, fsync, truncation, rename and removal."""

    watch: Callable[[], None] | None = None

    def burn(self) -> None:
        if self.watch is not None:
            self.watch()

    def copy(self) -> WatchedDisk:
        """With what is not fsynced yet, and without `watch`."""
        watch, self.watch = self.watch, None
        made: WatchedDisk = pickle.loads(pickle.dumps(self))
        self.watch = watch
        return made


def check_power_cut(life: Life, at: int, disk: WatchedDisk, random: Random, keep: Keep) -> None:
    """Start a replica from a copy of its disk. It must be whole, also after it has worked and lost power again."""
    acknowledged, ledger = life.replicas[at].group.log.flushed_index, pickle.loads(pickle.dumps(life.ledger))
    for _ in range(2):
        disk.crash(random, keep)
        replica = Replica(disk)
        assert replica.group.log.last_index >= acknowledged
        acknowledged = replica.group.log.last_index
        life.book(ledger, replica)
        replica.check(ledger, life.wall_ms)
        settle(replica.store)
    needed = {segment_name(0, info.number) for info in replica.group.log.durable.segments.all()}
    assert needed <= set(disk.list("/d/wal/topic"))


@pytest.mark.slow
@pytest.mark.interpreted("copies a topic's settings with pickle")
@pytest.mark.parametrize("helper", [pytest.param(False, id="thread"), pytest.param(True, id="process", marks=pytest.mark.long)])
@pytest.mark.parametrize("keep", ["random", *(pytest.param(keep, marks=pytest.mark.long) for keep in ("none", "all"))])
def test_power_cut_at_every_change_of_a_disk(keep: Keep, helper: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if helper:
        monkeypatch.setattr("broker.partition.cleaning.cleaner.HELPER_BYTES", 0)
        monkeypatch.setattr(Replica, "start_helper", Inside)
    disks = [WatchedDisk(Random(at)) for at in (0, 1)]
    life, random = Life(disks), Random(1)
    counts: Counter[str] = Counter()

    def cut(at: int, name: str) -> None:
        counts[name] += 1
        try:
            check_power_cut(life, at, disks[at].copy(), random, keep)
        except Exception as error:  # noqa: BLE001 - the interrupted job would take it for an error of its disk
            pytest.fail(f"power cut {counts.total()}, in {name} of replica {at}: {error!r}")

    for step in HISTORY:
        for at, disk in enumerate(disks):
            disk.watch = partial(cut, at, step[0])
        life.run(step)
    for disk in disks:
        disk.burn()  # after the last change
    print(f"{counts.total()} power cuts: {dict(counts)}")
    assert life.installed == 1 and all(counts[name] >= 10 for name in ("roll", "expire", "compact", "catch_up"))
