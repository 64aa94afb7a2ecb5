"""Reads the keys of a queue's records from its windows, for the key scheduler."""

from __future__ import annotations

from contextlib import suppress
from typing import NamedTuple

from broker.partition.runs import Run
from broker.shares.base.context import UNORDERED
from broker.shares.reading.loader import READ_COST, Loader
from broker.shares.reading.open_batch import NO_KEY
from broker.shares.reading.window import Window

KEYS_PER_STEP = 500
KEYS_PER_COST = 5


class Found(NamedTuple):
    """The result of one step."""

    keys: list[bytes | None]
    """These are the keys of consecutive offsets. None stands for an offset without a record."""
    cost: int
    """It is 0 if the step has to wait for the loader."""


class KeyReader:
    """Reads the keys of one queue."""

    def __init__(self, group: str, loader: Loader) -> None:
        self._group = group
        self._loader = loader

    def read(self, first: int, stop: int) -> Found:
        """Return up to `KEYS_PER_STEP` keys of the records from `first` to before `stop`. If there are none yet, this was a step towards them."""
        loader = self._loader
        window = loader.find(first)
        if window is not None:
            return self._from_window(window, first, min(stop, window.stop, first + KEYS_PER_STEP))
        if loader.busy or loader.error:
            return Found([], 0)
        loader.read_old(Run(first, stop))
        return Found([], READ_COST)

    def _from_window(self, window: Window, first: int, stop: int) -> Found:
        keys: list[bytes | None] = []
        cost = 0
        while first + len(keys) < stop:
            offset = first + len(keys)
            existing = min(window.next_offset(offset), stop)
            place = window.place_of(offset)
            if existing > offset:
                keys += [None] * (existing - offset)
            elif place in window.opened:
                keys += self._from_batch(window, place, offset, min(stop, window.stops[place]))
            else:
                cost += self._loader.open(window, place)
                if place not in window.opened:
                    break
        return Found(keys, cost + -(-len(keys) // KEYS_PER_COST))

    def _from_batch(self, window: Window, place: int, first: int, stop: int) -> list[bytes | None]:
        """The records of an unreadable batch count as records without a key. So members get them, and can reject them."""
        batch = window.opened[place]
        if batch is not None:
            with suppress(IndexError, ValueError):
                return batch.keys(first, stop)
        text = "share group %r gets offset %d of %s-%d and the rest of its batch in any order: the batch is damaged or too large to read its keys"
        partition = self._loader.partition
        self._loader.context.report(UNORDERED, text, self._group, first, partition.topic, partition.index, count=stop - first)
        return [NO_KEY] * (stop - first)
