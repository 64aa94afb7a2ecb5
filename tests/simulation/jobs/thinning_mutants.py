"""Faults in the deletion of finished jobs, for `tests.simulation.mutants`."""

from __future__ import annotations

from broker.backup.saving import Cut
from broker.partition.cleaning.thinning import Thinning
from broker.remote.pins import Pins
from broker.shares.retention import holds, thinning
from tests.simulation.mutation import Mutant


def _only_the_first_run_stays():
    original = thinning._ranges_below
    return [(thinning, "_ranges_below", lambda *arguments: list(original(*arguments))[:1])]


def _unread_jobs_go():
    original = thinning._ranges_below
    return [
        (thinning, "_ranges_below", lambda offset, pages, _: original(offset, pages, offset)),
        (holds, "_thinning_end", lambda partition, holders, offset: offset),
    ]


def _a_batch_goes_with_its_first_record():
    original = Thinning._clean_batch
    return [(Thinning, "_clean_batch", lambda own, payload, batch: original(own, payload, batch._replace(last_delta=0)))]


def _backups_pin_no_replaced_object():
    async def oldest_tree(pins, group, own):
        return own

    return [(Pins, "oldest_tree", oldest_tree)]


def _thinning_overtakes_a_backup():
    return [(Cut, "check", lambda cut, chain: None)]


THINNING_MUTANTS = {
    "thinning: only the first unfinished job stays": Mutant(_only_the_first_run_stays, "LostJob", options={"nodes": 3, "event_seconds": 8}),
    "thinning: unread jobs count as finished": Mutant(_unread_jobs_go),
    "thinning: a batch goes with its first record": Mutant(_a_batch_goes_with_its_first_record),
}
TIERED_JOB_MUTANTS = {
    "thinning: backups pin no replaced object": Mutant(_backups_pin_no_replaced_object, "NotRestored"),
    "thinning: a backup does not notice it": Mutant(_thinning_overtakes_a_backup),
}
