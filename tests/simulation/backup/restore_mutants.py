"""Mutants of the restore of one topic. CI leaves out those without a finding, which need a long run."""

from msgspec.structs import replace

from broker.backup.saved import batches
from broker.backup.saved.topics import SavedTopic
from broker.coordinator.transactions.markers import MarkerJob
from broker.node.parts import backups
from broker.partition.partition import Partition
from broker.restores.task.positions import PositionsStage
from tests.simulation.mutation import Mutant


def _mutant(scene, finding, *patches):
    return Mutant(lambda: list(patches), finding, 0, {"scene": scene})


async def _head_without_tiers(self, head=batches.ChainReader.head):
    return batches.Head((await head(self)).start_offset)


async def _no_positions(_self, _topic):
    return []


def _undated(job, group, leader_epoch, item=MarkerJob.item):
    return replace(item(job, group, leader_epoch), decided_ms=-1)


def _never_held(partition, marker, done):
    partition._appender.append_marker(marker, done)


RESTORE_MUTANTS = {
    "restores: tiered records are left out": _mutant("short", "WrongRecords", (batches.ChainReader, "head", _head_without_tiers)),
    "restores: decided commits are aborted": _mutant("obstacles", "", (SavedTopic, "committed_in", lambda *_: ())),
    "restores: open transactions are committed": _mutant("steps", "", (SavedTopic, "committed_in", lambda *_: range(1 << 62))),
    "restores: their backup is deleted": _mutant("obstacles", "", (backups, "backups_in_use", lambda _: set())),
    "restores: a half-restored topic is backed up": _mutant("obstacles", "", (backups, "without_restoring", lambda image: image)),
}
REPLACEMENT_MUTANTS = {
    "replacements: positions do not return": _mutant("steps", "WrongPositions", (PositionsStage, "run", _no_positions)),
}
LATER_MUTANTS = {
    "later: each partition dates its markers": Mutant(lambda: [(MarkerJob, "item", _undated)], "Torn|AbortedRecord|LostRecord", 1),
    "later: markers are confirmed after the last read": _mutant("steps", "", (Partition, "append_marker", _never_held)),
}
