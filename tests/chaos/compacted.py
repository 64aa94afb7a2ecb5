"""Checks a compacted partition: the newest value of each key must be there, and nothing that was never written."""

from __future__ import annotations

from dataclasses import dataclass

from tests.chaos.history import Outcome


@dataclass
class Update:
    """One record of the only producer. `value` None deletes the key. `offset` -1: unknown."""

    key: bytes
    value: bytes | None
    outcome: Outcome = Outcome.UNKNOWN
    offset: int = -1


def check_compacted(updates: list[Update], final: list[tuple[int, bytes, bytes | None]]) -> list[str]:
    """All anomalies, one line each. `updates`: in order of sending. `final`: (offset, key, value), as a new consumer reads them."""
    found = []
    order = {(update.key, update.value): number for number, update in enumerate(updates) if update.value is not None}
    at = {update.offset: update for update in updates if update.outcome == Outcome.OK and update.offset >= 0}
    state: dict[bytes, int] = {}
    seen: dict[tuple[bytes, bytes], int] = {}
    last_offset, last_number = -1, -1
    for offset, key, value in final:
        if offset <= last_offset:
            found.append(f"reordered: offset {offset} after {last_offset}")
        last_offset = offset
        update = at.get(offset)
        if update is not None and (update.key, update.value) != (key, value):
            found.append(f"offset-changed: offset {offset} was acknowledged for {update.key!r}={update.value!r} and holds {key!r}={value!r}")
        if value is None:
            state.pop(key, None)
            continue
        number = order.get((key, value), -1)
        if number < 0:
            found.append(f"altered: {key!r}={value!r} at offset {offset} was never sent")
        elif updates[number].offset not in (offset, -1):
            found.append(f"offset-changed: {key!r}={value!r} was acknowledged at offset {updates[number].offset} and is at {offset}")
        if 0 <= number <= last_number and (key, value) not in seen:
            found.append(f"reordered: {key!r}={value!r} at offset {offset} was sent before its predecessor")
        if (key, value) in seen:
            found.append(f"duplicate: {key!r}={value!r} at offsets {seen[key, value]} and {offset}")
        seen[key, value] = offset
        state[key] = last_number = number
    return found + _stale(updates, state)


def _stale(updates: list[Update], state: dict[bytes, int]) -> list[str]:
    """Keys whose newest acknowledged update has no effect. `state`: number of the update that a reader of the whole log ends with."""
    newest = {update.key: number for number, update in enumerate(updates) if update.outcome == Outcome.OK}
    unknown = {update.key for update in updates if update.value is None and update.outcome != Outcome.OK}
    found = []
    for key, number in newest.items():
        wanted, held = updates[number].value, state.get(key)
        if held is None:
            if wanted is not None and key not in unknown:
                found.append(f"lost-write: {key!r}={wanted!r} was acknowledged and is gone")
        elif held < number:
            found.append(f"stale: {key!r} is {updates[held].value!r}, but {wanted!r} was acknowledged later")
    return found
