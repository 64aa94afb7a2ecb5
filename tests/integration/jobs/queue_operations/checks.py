"""Compares a site with the model. The first word of each failure says what has happened to a job."""

import re
import time
from collections import Counter
from copy import deepcopy
from typing import NamedTuple

from chronik._kafka.client.errors import ClientError
from tests.integration.jobs.queue_operations.model import DEAD
from tests.support.conditions import WAIT_S

POLL_S = 0.05
COUNTS = {
    "dropped": r"drops (?:up to )?(\d+) unfinished job",
    "dropped_letters": r"drops (?:up to )?(\d+) open dead letter",
    "repeated": r"(?:repeats (?:up to )?|up to (?=.* will run again))(\d+) (?:finished |running )?job",
    "reopened_letters": r"up to (\d+) closed dead letter",
}


class Toll(NamedTuple):
    """The jobs and letters that an operation drops, or brings back."""

    dropped: int = 0
    dropped_letters: int = 0
    repeated: int = 0
    reopened_letters: int = 0

    @staticmethod
    def said_in(output):
        return Toll(**{name: sum(map(int, re.findall(pattern, output))) for name, pattern in COUNTS.items()})


def check_counts(output, changes, finished, forgets_group=False):
    """`changes`: each queue before and after the command, which has printed `output`.

    The counts have a range: an outdated job may be replaced already, and no command can tell a dropped job from a finished one.
    A command that `forgets_group` also counts what the next group of that name will repeat.
    """
    least = Counter()
    most = Counter()
    for before, after in changes:
        dropped = before.jobs.keys() - after.jobs.keys()
        if forgets_group:
            after = deepcopy(after)
            after.begin_group()
        returned = after.jobs.keys() - before.jobs.keys()
        interrupted = after.lingering.keys() - after.outdated()
        letters = Counter(dropped_letters=len(before.letters - after.letters), reopened_letters=len(after.letters - before.letters))
        least.update(letters, dropped=len(dropped - before.outdated()), repeated=len((returned & finished) - after.outdated() | interrupted))
        most.update(letters, dropped=len(dropped), repeated=len(returned | before.outdated()))
    said = Toll.said_in(output)
    is_estimate = "up to" in output
    is_right = all(least[name] <= count and (is_estimate or count <= most[name]) for name, count in said._asdict().items())
    assert is_right, f"uncounted: the command says {said}, but the model has from {Toll(**least)} to {Toll(**most)}\n{output}"


def wait_for_agreement(find_difference):
    """Wait until `find_difference` returns nothing. A node may refuse requests while a topic changes."""
    end_s = time.monotonic() + WAIT_S
    while True:
        try:
            difference = find_difference()
        except ClientError as error:
            difference = f"refused: {error}"
        if not difference:
            return
        assert time.monotonic() < end_s, difference
        time.sleep(POLL_S)


def differing_calls(site, model):
    """A call that the model lacks fails at once, because no wait takes it back."""
    events, ids = site.calls()
    for name, own in ids.items():
        assert len(own) == 1, f"another id: {name} has had {sorted(own)}"
    for line, own in events.items():
        expected = model.events.get(line, [])
        assert own == expected[: len(own)], f"repeated or reordered: key {line} has had the calls\n{own}, but the model has\n{expected}"
    for line, expected in model.events.items():
        if events[line] != expected:
            return f"never called: key {line} still lacks {expected[len(events[line]) :]}"
    return None


def differing_jobs(site, queue):
    found = Counter((row.record.value.decode(), row.facts.state, _failures(row.facts)) for row in site.jobs(queue.group))
    jobs = {record: (record.name, job.state, job.failures) for record, job in queue.jobs.items()}
    expected = Counter([*jobs.values(), *((letter.record.name, DEAD, 0) for letter in queue.letters)])
    lacking = expected - found - Counter(jobs[record] for record in queue.outdated())
    if lacking:
        return f"lost: group {queue.group} lacks {sorted(lacking)}; beyond the model, it has {sorted(found - expected)}"
    if found - expected:
        return f"left over: group {queue.group} has {sorted(found - expected)}"
    return None


def _failures(facts):
    return 0 if facts.state == DEAD else facts.attempt - 1


def differing_records(site, topic, records, expired=()):
    """A backup may still have the `expired` records. They are no jobs, and the next thinning deletes them again."""
    found = Counter(site.records(topic))
    expected = Counter((record.partition, record.name) for record in records)
    if expected - found:
        return f"deleted: topic {topic} lacks {sorted(expected - found)}"
    surplus = found - expected - Counter((record.partition, record.name) for record in expired)
    if surplus:
        return f"kept: topic {topic} still has {sorted(surplus)}"
    return None
