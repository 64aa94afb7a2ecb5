"""Mutants of tiering and backup. Each runs in the scene that can notice it."""

import asyncio

from broker.backup import checking, collecting, cutting, keeping, pinning, rounds, saving
from broker.coordinator.transactions.gate import CommitGate
from broker.node.parts import prefix
from broker.partition.transactions import AbortedIndex
from broker.remote.ownership import Ownership
from broker.remote.pins import Pinned, Pins
from broker.remote.store import Store
from broker.tiering import leader, objects, service
from broker.tiering.leader import TierLeader
from tests.simulation.mutation import Mutant


def _mutant(scene, finding, *patches, seed=0):
    """CI leaves out those without a `finding`, which need a long run."""
    return Mutant(lambda: list(patches), finding, seed, {"scene": scene})


async def _sweep_up_to_the_disks(self, _offset, sweep=TierLeader.sweep):
    return await sweep(self, self.partition.local_start_offset)


async def _expire_all_uploaded(self, _now_ms):
    return self.partition.tier.end_offset


async def _put_without_checking(self, name, data, retries=0, put=Store.put):
    await asyncio.gather(put(self, name, data), return_exceptions=True)


async def _all_old_objects(_cache, names, tier, *_):
    return [name for name in names if objects.parse_name(name)[2] < tier.end_offset]


async def _release_without_epochs(self, offset):
    await self._commit(local_start_offset=offset)


def _pack_without_aborts(entries, start, end, _aborted, *rest, pack=objects.pack_records):
    return pack(entries, start, end, AbortedIndex(), *rest)


TIERING_MUTANTS = {
    "tiering: objects above the log start are deleted": _mutant("kills", "", (TierLeader, "sweep", _sweep_up_to_the_disks)),
    "tiering: local retention is taken for retention": _mutant("short", "Unreadable", (TierLeader, "expired_offset", _expire_all_uploaded)),
    "tiering: expired objects are left behind": _mutant("short", "LeftBehind", (leader, "parse_name", lambda _: None)),
    "tiering: a failed upload is committed": _mutant("short", "Unreadable", (Store, "put", _put_without_checking)),
    "tiering: records are released before their upload": _mutant(
        "short", "must be uploaded", (service, "releasable", lambda partition, *_: partition.high_watermark)
    ),
    "tiering: live objects are taken for orphans": _mutant("short", "Unreadable", (leader, "orphans", _all_old_objects)),
    "tiering: leader epochs are forgotten": _mutant("short", "WrongEpoch", (TierLeader, "release", _release_without_epochs)),
    "tiering: aborted transactions are forgotten": _mutant("transactions", "AbortedRecord", (leader, "pack_records", _pack_without_aborts)),
}


async def _nothing(*_):
    pass


def _cut_without_commits(image, ends, _committed, missing, cut=cutting.ClusterCut):
    return cut(image, ends, (), missing)


async def _flush_without_waiting(self):
    await self._put_shared()


def _all_older_objects(_number, names, _bucket):
    return list(names)


async def _no_pinned_offset(_self, _group, offset):
    return offset


def _no_pinned_topics(_self):
    return set()


async def _successor_by_force(self, newest, _force, successor=prefix.MetaClaims.successor):
    return await successor(self, newest, True)


async def _renew_once(self, newest, force=False, renew=Ownership._renew):
    return newest if newest is not None and self._claims.knows(newest) else await renew(self, newest, force)


BACKUP_MUTANTS = {
    "backup: commits go on during the cut": _mutant(
        "commits", "Torn|LostRecord", (cutting, "check_no_commit", lambda *_: None), (CommitGate, "close", lambda *_: None)
    ),
    "backup: decided commits are aborted": _mutant("commits", "Torn|LostRecord", (cutting, "ClusterCut", _cut_without_commits)),
    "backup: partitions are cut before the pause": _mutant(
        "commits", "Torn|LostRecord", (cutting, "ORDER", ("records", "groups", "schemas", "pause"))
    ),
    "backup: a manifest comes before its objects": _mutant(
        "faults", "NotRestored", (saving.Saver, "flush", _flush_without_waiting), (rounds.Rounds, "_check_shared", _nothing)
    ),
    "backup: objects of earlier backups are collected": _mutant("commits", "NotRestored", (collecting, "_unused", _all_older_objects)),
    "backup: pinned records are deleted": _mutant("stall", "NotRestored", (Pins, "deletable_below", _no_pinned_offset)),
    "backup: a pinned topic is deleted": _mutant(
        "stall", "NotRestored", (Pinned, "topics", _no_pinned_topics), (Pinned, "is_final_since", lambda *_: True)
    ),
    "backup: an unknown token is accepted": _mutant("older_disks", "TwoOwners", (prefix.MetaClaims, "successor", _successor_by_force)),
    "backup: the owner record is written only once": _mutant("older_disks", "TwoOwners", (Ownership, "_renew", _renew_once)),
    "backup: two histories are joined": _mutant(
        "older_disks", "TwoHistories", (rounds.Rounds, "_history", lambda _: ""), (saving, "continues", lambda chain, *_: chain.start is None)
    ),
}


def _inherited_with_own_keep(backups, keep_ms, since_takeover_ms):
    return list(backups) if since_takeover_ms < keep_ms else []


async def _no(*_):
    return False


async def _no_names(*_):
    return []


HISTORY_MUTANTS = {
    "history: tiered objects are not checked": _mutant("emptied", "FalseStatus", (checking.Checker, "_first_lost", _nothing)),
    "history: a takeover applies its own backup_keep": _mutant("wrong_restore", "Shortened", (keeping, "_inherited", _inherited_with_own_keep)),
    "history: objects of another history are orphans": _mutant("wrong_restore", "NotRestored", (Pins, "spares_orphans", _no)),
    "history: only the newest backup pins": _mutant("wrong_restore", "", (pinning.PinReader, "_oldest_starts", lambda *_: None)),
    "history: only the newest backup is kept": _mutant("wrong_restore", "", (keeping, "_unexpired", lambda backups, _: backups[-1:])),
    "history: abandoned objects stay": _mutant("wrong_restore", "", (collecting.Collector, "_abandoned", _no_names)),
    "history: needed objects are taken for abandoned": _mutant("wrong_restore", "", (collecting.Collector, "_drop_needed", _nothing)),
    "history: shared pieces are not settled": _mutant(
        "random_steps", "", (saving, "merges", lambda *_: []), (saving, "shared_tail", lambda chain, *_: len(chain.pieces))
    ),
}
