"""Faults in the limits of share groups, for `tests.simulation.mutants`. The seed of each has the rule that it breaks."""

from __future__ import annotations

from heapq import heappush

from broker.coordinator.groups.share.group import ShareGroup
from broker.coordinator.groups.share.pacing import Pacer
from broker.shares.ledger import Ledger
from broker.shares.lines import Lines, NewestLines
from broker.shares.pace import Pace
from broker.shares.rounds import Rounds
from tests.simulation.mutation import Mutant


def _one_place_too_many():
    original = Lines.__init__
    return [(Lines, "__init__", lambda lines, places=1: original(lines, places + 1))]


def _oldest_first():
    def add(rounds, line):
        line.is_listed = True
        heappush(rounds._present, (line.first, line))

    return [(Rounds, "add", add)]


def _dead_record_keeps_its_place():
    original = Ledger._unlock

    def unlock(ledger, lock, outcome, *arguments):
        original(ledger, lock, outcome, *arguments)
        if outcome is not None and outcome.cause and ledger.keeps_order:
            ledger._ended.pop()

    return [(Ledger, "_unlock", unlock)]


def _oldest_replaces_the_newest():
    def line_up(lines, line, offset):
        if line.offsets:
            lines.replaced.add(offset)
        else:
            Lines._line_up(lines, line, offset)

    return [(NewestLines, "_line_up", line_up)]


_SHORT = {"nodes": 3, "event_seconds": 8}
LIMIT_MUTANTS = {
    "limits: a key has one place too many": Mutant(_one_place_too_many, "TooManyOfKey", options=_SHORT),
    "limits: the oldest record always comes first": Mutant(_oldest_first, "KeyStarves", 0, _SHORT),
    "limits: a dead record keeps its place": Mutant(_dead_record_keeps_its_place, options=_SHORT),
    "limits: credit is not used up": Mutant(lambda: [(Pace, "spend", lambda *_: None)], "RatePassed", 3, _SHORT),
    "limits: the coordinator forgets its grants": Mutant(lambda: [(ShareGroup, "pacer", lambda *_: Pacer(None))], "RatePassed", 3, _SHORT),
    "limits: the oldest value replaces the newest": Mutant(_oldest_replaces_the_newest, "LostFromQueue|KeyReordered", 1, _SHORT),
    "limits: a failed value outlives a newer one": Mutant(lambda: [(NewestLines, "take_back", Lines.take_back)], "KeyReordered", 9, _SHORT),
}
