"""Reads the keys of a queue's records from its windows, for the key scheduler."""

from __future__ import annotations

from contextlib import suppress

from broker.partition.runs import Run
from broker.shares.base.context import UNORDERED
from broker.shares.reading.loader import Loader
from broker.shares.reading.open_batch import NO_KEY, OpenBatch
from broker.shares.reading.window import Window

KEYS_PER_STEP = 500
KEYS_PER_COST = 5


Found = tuple[list[bytes | None], int]
"""A step finds the keys of consecutive offsets, with None where there is no record. Its cost follows, and is 0 if it has to wait for the loader."""


def read_keys(group: str, loader: Loader, first: int, stop: int) -> Found:
    """Return up to `KEYS_PER_STEP` keys of the records from `first` to before `stop`. If there are none yet, this was a step towards them."""
    window = loader.find(first)
    if window is not None:
        return _from_window(group, loader, window, first, min(stop, window.stop, first + KEYS_PER_STEP))
    return [], loader.maybe_read_old(Run(first, stop))


def _from_window(group: str, loader: Loader, window: Window, first: int, stop: int) -> Found:
    keys: list[bytes | None] = []
    cost = 0
    while first + len(keys) < stop:
        offset = first + len(keys)
        existing = min(window.next_offset(offset), stop)
        place = window.place_of(offset)
        if existing > offset:
            keys += [None] * (existing - offset)
        elif place in window.opened:
            keys += _from_batch(group, loader, window.opened[place], offset, min(stop, window.stops[place]))
        else:
            cost += loader.open(window, place)
            if place not in window.opened:
                break
    return keys, cost + -(-len(keys) // KEYS_PER_COST)


def _from_batch(group: str, loader: Loader, batch: OpenBatch | None, first: int, stop: int) -> list[bytes | None]:
    """The records of an unreadable batch count as records without a key. So members get them, and can reject them."""
    if batch is not None:
        with suppress(IndexError, ValueError):
            return batch.keys(first, stop)
    text = "share group %r gets offset %d of %s-%d and the rest of its batch in any order: the batch is damaged or too large to read its keys"
    partition = loader.partition
    loader.context.report(UNORDERED, text, group, first, partition.topic, partition.index, count=stop - first, topic_id=partition.topic_id)
    return [NO_KEY] * (stop - first)
