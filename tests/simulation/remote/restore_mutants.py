"""Mutants of the restore of one topic. CI leaves out those without a finding, which need a long run."""

from broker.backup.restore.topic import reading, returning
from broker.backup.restore.topic.choosing import SavedTopic
from broker.node.parts import backups
from tests.simulation.mutation import Mutant


def _mutant(scene, finding, *patches):
    return Mutant(lambda: list(patches), finding, 0, {"scene": scene})


async def _head_without_tiers(self, head=reading.ChainReader.head):
    return reading.Head((await head(self)).start_offset)


async def _no_positions(_self, _topic):
    return []


RESTORE_MUTANTS = {
    "restores: tiered records are left out": _mutant("short", "WrongRecords", (reading.ChainReader, "head", _head_without_tiers)),
    "restores: decided commits are aborted": _mutant("obstacles", "", (SavedTopic, "committed_in", lambda *_: ())),
    "restores: open transactions are committed": _mutant("steps", "", (SavedTopic, "committed_in", lambda *_: range(1 << 62))),
    "restores: their backup is deleted": _mutant("obstacles", "", (backups, "backups_in_use", lambda _: set())),
    "restores: a half-restored topic is backed up": _mutant("obstacles", "", (backups, "without_restoring", lambda image: image)),
}
REPLACEMENT_MUTANTS = {
    "replacements: positions do not return": _mutant("steps", "WrongPositions", (returning.ReturningPositions, "run", _no_positions)),
}
