"""Consume, transform, produce: members of a group copy records in transactions that hold the output and the input's offsets."""

from __future__ import annotations

import threading
import traceback

from tests.integration.support.programs.clients import AbortableError, Reader, Reading, StuckError, Writer
from tests.integration.support.programs.journal import Journal, Row, check_exactly_once, next_offsets
from tests.integration.support.programs.scene import WAIT_SECONDS, Feed, Scene, committed_of, read_all, wait_no_open_transaction

PARTITIONS = 4
ABORT_EVERY = 5
AHEAD = 250
"""Records of a partition that may wait to be copied. On a slow machine, copying the rest would otherwise take minutes."""


class Copier(threading.Thread):
    """Aborts every fifth transaction on purpose, then repeats it."""

    def __init__(self, scene: Scene, reading: Reading, feed: Feed, target: str, name: str) -> None:
        super().__init__(name=name, daemon=True)
        self._scene, self._reading, self._feed, self._target = scene, reading, feed, target
        self._ending = scene.ending()
        self.transactional_id = scene.id(name)
        self.copied = 0
        self.aborted = 0
        self.start()

    def run(self) -> None:
        try:
            # Not dense: after an abort, records are read again. Only the output is checked.
            reader = self._scene.reader(self._reading, Journal(dense=False), self.name)
            writer = self._scene.writer(self.transactional_id)
            turn = 0
            try:
                while not self._ending.is_set():
                    rows = reader.poll(0.1)
                    if not rows:
                        continue
                    self._feed.read(next_offsets(rows))
                    turn += 1
                    try:
                        self._copy(reader, writer, rows, turn % ABORT_EVERY == 0)
                    except AbortableError:
                        writer = self._abort(writer)
                        self.aborted += 1
                        reader.rewind()
                    except StuckError:
                        writer = self._anew(writer)
                        reader.rewind()
            finally:
                reader.close()
                writer.close()
        except BaseException:  # noqa: BLE001 - reported as a problem of the scene
            self._scene.problems.append(f"copier {self.name}: {traceback.format_exc(limit=-4)}")

    def _copy(self, reader: Reader, writer: Writer, rows: list[Row], abort: bool) -> None:
        writer.begin()
        writer.send(self._target, [(row.partition, b"copy of " + row.value) for row in rows])
        writer.send_offsets(reader, next_offsets(rows))
        if abort:
            writer.flush()
            raise AbortableError("on purpose")
        writer.commit()
        self.copied += len(rows)
        self._scene.progress += len(rows)

    def _abort(self, writer: Writer) -> Writer:
        try:
            writer.abort()
        except StuckError:
            return self._anew(writer)
        return writer

    def _anew(self, writer: Writer) -> Writer:
        """As after a crash: the new producer completes or aborts the old transaction. The committed offsets show which."""
        writer.close()
        return self._scene.writer(self.transactional_id)

    def stop(self) -> None:
        self._ending.set()
        self.join(WAIT_SECONDS)
        if self.is_alive():
            self._scene.problems.append(f"copier {self.name} does not end")


def exactly_once(scene: Scene) -> None:
    source, target = scene.topic("source", PARTITIONS), scene.topic("target", PARTITIONS)
    group = scene.rebalancing_group(source, PARTITIONS)
    reading = Reading(source, group, read_committed=True)
    feed = Feed(scene, source, PARTITIONS, ahead=AHEAD)
    one = Copier(scene, reading, feed, target, "one")
    several = scene.library.traits.generation_in_transactions
    running = [one]
    scene.wait("the first copies", lambda: one.copied >= 60 or scene.problems)
    if several:
        running.append(Copier(scene, reading, feed, target, "two"))
        scene.wait("copies of the second member", lambda: running[1].copied >= 20 or scene.problems)
    scene.middle()
    before = scene.progress
    scene.wait("more copies", lambda: scene.progress >= before + 60 or scene.problems)
    # If transactions contain no generation, only one member may copy at a time. The next one starts after it has left.
    one.stop()
    running.append(Copier(scene, reading, feed, target, "three"))
    scene.wait("copies of the new member", lambda: running[-1].copied >= 20 or scene.problems)
    scene.wait_back()
    produced = feed.stop()
    scene.wait("all copies", lambda: committed_of(scene, group, source, PARTITIONS) == produced or scene.problems)
    for copier in running[1:]:
        copier.stop()
    if not sum(copier.aborted for copier in running):
        scene.problems.append("no transaction was aborted")
    wait_no_open_transaction(scene, target, PARTITIONS)
    wanted = {partition: [b"copy of " + Feed.value(partition, offset) for offset in range(count)] for partition, count in produced.items()}
    scene.problems += check_exactly_once(read_all(scene, target, PARTITIONS), wanted)
