"""Finds the letters in a piece of a dead-letter topic, for its index. Pure."""

from __future__ import annotations

from hashlib import blake2b

from broker.shares.reading.window import Window
from chronik._jobs.dead_letters import origin_of, reason_of
from chronik._jobs.queries import LABEL_CHARACTERS, letter_exception
from chronik._kafka.records.builder import rebuilt
from chronik._kafka.records.reader import read_batch
from wal.entry import Buffer


def label_of(group: str) -> str:
    """Return the short hash by which an index knows a group."""
    return blake2b(group.encode(), digest_size=LABEL_CHARACTERS // 2).hexdigest()


class LetterWindow(Window):
    """Finds the runs of an index. It skips the records that are not dead letters."""

    def needs_search(self) -> bool:
        return True

    def search_batch(self, batch: Buffer, plain: bytes, offsets: range, wall_ms: int, topic: str) -> None:
        for record in read_batch(rebuilt(batch, 0, plain, 0)):
            origin = origin_of(record)
            if origin is not None and record.offset in offsets:
                self.add_run(record.offset, record.offset + 1, 0, label_of(origin.group) + letter_exception(reason_of(record)))
