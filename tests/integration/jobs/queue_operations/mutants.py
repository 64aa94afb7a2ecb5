"""Faults that the operator must notice.

`python -m tests.integration.jobs.queue_operations.mutants NAME FOLDER` prints what it finds with one of them.

A mutant has to act in the nodes, the workers and the commands. So each of these processes applies it at its start, through `SITE_CUSTOMIZE`.
"""

import sys
from contextlib import ExitStack
from pathlib import Path

from broker.mirror.groups import GroupCopier
from broker.mirror.queues import fitted
from broker.partition import positions
from broker.partition.shares import PackedProgress
from broker.replicas.cleaning import Cleaning
from broker.restores.copy import identifying
from broker.shares.dead_letters.requests import LetterRequests
from broker.shares.delivery.replacements import Replacements
from broker.shares.operators.expiry import GroupExpiry
from broker.shares.operators.remains import GroupRemains
from chronik._jobs.client.resending import Resender
from chronik._kafka.gaps import Retained
from chronik._sql.source import Range
from tests.simulation.mutation import Mutant, mutated

SITE_CUSTOMIZE = f"from {__package__}.mutants import apply\napply({{name!r}})\n"
SEEDS_MAX = 4
PATIENCE_S = 25
"""Some mutants show only in that something never happens."""
_applied = ExitStack()


def _readers_know_only_the_log_start():
    return [(Range, "retained", property(lambda one: Retained(one.log_start_offset, one.log_start_offset)))]


def _a_replay_keeps_nothing():
    original = positions.reset_to
    return [(positions, "reset_to", lambda progress, offset, _, stored: original(progress, offset, False, stored))]


def _a_mirror_copies_one_offset():
    async def first_offsets(copier, broker, group, offsets, ends, last):
        return await fitted({place: PackedProgress(one.offset, []) for place, one in offsets.items()}, ends, last)

    return [(GroupCopier, "_positions", first_offsets)]


def _letters_outlive_their_group():
    async def discard_all(requests, group):
        pass

    return [(LetterRequests, "discard_all", discard_all)]


def _replacing(owner, attribute, replacement):
    return lambda: [(owner, attribute, replacement)]


def _mutant(patches, finding, *operations):
    return Mutant(patches, finding, options={"operations": operations})


MUTANTS = {
    "an export passes thinned records": _mutant(_readers_know_only_the_log_start, "silent gap", "export"),
    "a replay drops delayed jobs": _mutant(_a_replay_keeps_nothing, "lost", "replay"),
    "a promotion repeats finished jobs": _mutant(_a_mirror_copies_one_offset, "left over|lost", "move"),
    "a restored job overtakes a running call": _mutant(
        _replacing(Replacements, "holds_back", lambda *_: False), "repeated or reordered", "replace_during_calls"
    ),
    "later records get other ids": _mutant(_replacing(identifying, "with_ids", lambda whole, *_: whole), "another id", "restore_deleted_topic"),
    "a letter follows a newer value": _mutant(_replacing(Resender, "_search_newer", lambda *_: {}), "wrong resend", "resend", "resend"),
    "a deleted group keeps its letters": _mutant(_letters_outlive_their_group, "left over.*'dead'", "retire"),
    "a deleted group holds its topic": _mutant(_replacing(GroupRemains, "_naming_topics", lambda *_: []), "kept|left over", "retire"),
    "forgotten groups keep their places": _mutant(_replacing(GroupExpiry, "run", lambda *_: None), "shut out", "crowd"),
    "a full disk keeps finished jobs": _mutant(
        _replacing(Cleaning, "_scope_on_full_disk", lambda *_: None), "kept on a full disk", "expire_on_full_disk"
    ),
}


def apply(name):
    _applied.enter_context(mutated(MUTANTS[name]))


def hunt(name, folder):
    """Return the first line of the first failure."""
    from tests.integration.jobs.queue_operations import checks
    from tests.integration.jobs.queue_operations.operator import Operator, operate

    checks.WAIT_S = PATIENCE_S
    operations = [getattr(Operator, one) for one in MUTANTS[name].options["operations"]]
    for seed in range(SEEDS_MAX):
        try:
            operate(folder / str(seed), seed, operations)
        except AssertionError as error:
            return str(error).partition("\n")[0]
    return "survived"


if __name__ == "__main__":
    print(hunt(sys.argv[1], Path(sys.argv[2])))
