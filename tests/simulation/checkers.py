"""Checks of what clients of the coordinators observed, one small class per rule. They do not know the cluster, so tests can call them directly."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple, NoReturn

from chronik._kafka.errors import ErrorCode
from tests.simulation.invariants import Broken

Place = tuple[str, int]
"""(topic, partition)"""


class Checker:
    """Raise Broken with the name of the check."""

    def fail(self, text: str) -> NoReturn:
        raise Broken(f"{type(self).__name__}: {text}")


class Fate(Enum):
    """What a client knows about its transaction. UNKNOWN: it requested the commit and has no response. ABORTED: it never requested the commit, or the
    response said that it failed."""

    OPEN = auto()
    UNKNOWN = auto()
    COMMITTED = auto()
    ABORTED = auto()


@dataclass
class History:
    """One transaction, as its client knows it. `parts`: the payload of each record, by number."""

    name: str
    fate: Fate = Fate.OPEN
    parts: dict[int, bytes] = field(default_factory=dict)


class Seen(NamedTuple):
    """A record that a read_committed consumer received."""

    place: Place
    offset: int
    name: str
    part: int
    payload: bytes


def pack(name: str, part: int, payload: bytes) -> bytes:
    return b"%s|%d|%s" % (name.encode(), part, payload)


def unpack(place: Place, offset: int, value: bytes) -> Seen:
    name, part, payload = value.split(b"|", 2)
    return Seen(place, offset, name.decode(), int(part), payload)


class ReadCommitted(Checker):
    """A read_committed consumer never sees a record that was never sent, or whose transaction was aborted or not committed yet."""

    def __init__(self) -> None:
        self.transactions: dict[str, History] = {}

    def begin(self, name: str) -> History:
        return self.transactions.setdefault(name, History(name))

    def see(self, seen: Seen) -> None:
        known = self.transactions.get(seen.name)
        if known is None or known.parts.get(seen.part) != seen.payload:
            self.fail(f"{seen} was never sent")
        if known.fate in (Fate.OPEN, Fate.ABORTED):
            self.fail(f"{seen} is visible, its transaction is {known.fate.name}")


class WholeTransactions(Checker):
    """At the end, each record of a committed transaction exists once, and none of an aborted one. If the result is unknown: all records or none."""

    def check(self, transactions: Mapping[str, History], seen: Iterable[Seen]) -> None:
        found: defaultdict[str, Counter[int]] = defaultdict(Counter)
        for one in seen:
            found[one.name][one.part] += 1
        for name, parts in found.items():
            known = transactions.get(name)
            if known is None:
                self.fail(f"{name} was never begun")
            twice = [part for part, count in parts.items() if count > 1]
            if twice:
                self.fail(f"{name}: parts {twice} are there twice")
            if known.fate in (Fate.OPEN, Fate.ABORTED):
                self.fail(f"{name} is {known.fate.name}, but {sorted(parts)} are visible")
            if parts.keys() != known.parts.keys():
                self.fail(f"{name} is torn: {sorted(parts)} of {sorted(known.parts)}")
        for name, known in transactions.items():
            if known.fate is Fate.COMMITTED and known.parts and name not in found:
                self.fail(f"{name} was committed and is lost")


class AcknowledgedOffsets(Checker):
    """A record of a transaction is at the offset that its producer was told."""

    def __init__(self) -> None:
        self._told: dict[bytes, tuple[Place, int]] = {}

    def acknowledge(self, place: Place, base_offset: int, values: Iterable[bytes]) -> None:
        self._told.update({value: (place, offset) for offset, value in enumerate(values, base_offset)})

    def check(self, seen: Iterable[Seen]) -> None:
        for one in seen:
            told = self._told.get(pack(one.name, one.part, one.payload))
            if told != (one.place, one.offset):
                self.fail(f"{one} was acknowledged at {told}")


class MoneyKept(Checker):
    """The sum of all accounts never changes: every visible transfer withdraws as much as it deposits."""

    def check(self, amounts: Iterable[int]) -> None:
        total = sum(amounts)
        if total:
            self.fail(f"the accounts hold {total} more than before")


class StableOffsets(Checker):
    """The last stable offset that consumers see never decreases and never exceeds the high watermark. Records below it never change."""

    def __init__(self) -> None:
        self.last: dict[Place, int] = {}
        self.shown: defaultdict[Place, dict[int, bytes | None]] = defaultdict(dict)  # offset -> value, None for records that consumers do not see

    def fetched(self, place: Place, floor: int, stable: int, high_watermark: int) -> None:
        """`floor`: the highest last stable offset in any response before this request was sent."""
        if stable > high_watermark:
            self.fail(f"{place}: last stable offset {stable} above high watermark {high_watermark}")
        if stable < floor:
            self.fail(f"{place}: last stable offset went back from {floor} to {stable}")
        self.last[place] = max(self.last.get(place, 0), stable)

    def see(self, place: Place, offset: int, value: bytes | None) -> None:
        found = self.shown[place].setdefault(offset, value)
        if found != value:
            self.fail(f"{place} offset {offset} was read as {found!r}, now as {value!r}")


class ExactlyOnce(Checker):
    """Consume-transform-produce: each input below the committed offset has exactly one output; the others have none."""

    def check(self, place: Place, inputs: Sequence[bytes], committed: int, outputs: Mapping[int, int]) -> None:
        """`outputs`: input offset → number of its visible outputs."""
        for offset in range(committed):
            count = outputs.get(offset, 0)
            if count != 1:
                self.fail(f"{place} offset {offset}: {count} outputs, {committed} are committed")
        beyond = sorted(offset for offset in outputs if offset >= committed)
        if beyond:
            self.fail(f"{place}: outputs of {beyond[:5]}, but only {committed} are committed")
        if committed > len(inputs):
            self.fail(f"{place}: {committed} are committed, there are {len(inputs)}")


class OneOwner(Checker):
    """No two members of a generation own the same partition."""

    def __init__(self) -> None:
        self.owners: dict[tuple[str, int, Place], str] = {}

    def owns(self, group: str, generation: int, member: str, places: Iterable[Place]) -> None:
        for place in places:
            owner = self.owners.setdefault((group, generation, place), member)
            if owner != member:
                self.fail(f"{group} generation {generation}: {place} is owned by {owner} and by {member}")


class NoOldGeneration(Checker):
    """A commit is refused if its generation has ended, which means that a member of a later one has its assignment."""

    def __init__(self) -> None:
        self.newest: defaultdict[str, int] = defaultdict(int)

    def assigned(self, group: str, generation: int) -> None:
        self.newest[group] = max(self.newest[group], generation)

    def accepted(self, group: str, generation: int, newest: int) -> None:
        """`newest`: the newest generation when the commit reached the coordinator."""
        if generation < newest:
            self.fail(f"{group}: a commit of generation {generation} was accepted in generation {newest}")


class GroupOffsets(Checker):
    """Committed offsets never decrease, because members only commit higher ones. Later responses include every acknowledged commit."""

    def __init__(self) -> None:
        self.acknowledged: defaultdict[tuple[str, Place], int] = defaultdict(lambda: -1)
        self.returned: defaultdict[tuple[str, Place], int] = defaultdict(lambda: -1)

    def floor(self, group: str, place: Place) -> int:
        """The lowest offset that the response to a request sent now may contain."""
        return max(self.acknowledged[group, place], self.returned[group, place])

    def acknowledge(self, group: str, place: Place, offset: int) -> None:
        self.acknowledged[group, place] = max(self.acknowledged[group, place], offset)

    def fetched(self, group: str, place: Place, offset: int, floor: int) -> None:
        if offset < floor:
            self.fail(f"{group} {place}: offset {offset} was returned after {floor}")
        self.returned[group, place] = max(self.returned[group, place], offset)

    def overtaken(self, group: str, committed: list[ErrorCode], found: list[int], wanted: list[int]) -> None:
        """The response to a fetch that was sent directly after a commit. `committed`: the result of the commit, [] while it is unknown."""
        if not committed or (committed == [ErrorCode.NONE] and any(offset < least for offset, least in zip(found, wanted, strict=True))):
            self.fail(f"{group}: a fetch returned {found} after a commit of {wanted}, which had ended with {committed}")


class Fencing(Checker):
    """When a producer has its epoch, requests of older producers of the same transactional id are refused. The newest producer is never fenced."""

    def __init__(self) -> None:
        self.newest: dict[str, tuple[int, int]] = {}

    def given(self, transactional_id: str, producer: tuple[int, int]) -> None:
        """The response to InitProducerId has arrived."""
        self.newest[transactional_id] = max(producer, self.newest.get(transactional_id, (-1, -1)))

    def is_over(self, transactional_id: str, producer: tuple[int, int]) -> bool:
        """Whether a request that `producer` sends now must be refused."""
        return producer < self.newest.get(transactional_id, (-1, -1))

    def refused(self, transactional_id: str, producer: tuple[int, int], error: ErrorCode) -> None:
        """The only producer of its id, without an open transaction that could have timed out."""
        self.fail(f"{transactional_id}: EndTxn of {producer} was refused with {error.name}, although there is no other producer")

    def accepted(self, transactional_id: str, producer: tuple[int, int], what: str) -> None:
        self.fail(f"{transactional_id}: {what} of {producer} was accepted, although {self.newest[transactional_id]} had its epoch before the request")
