"""Slack of timeouts, promises for longer leases, and the order of campaigns."""

from __future__ import annotations

from random import Random
from types import SimpleNamespace

import pytest

from raft.api import Lane
from raft.core.core import Role
from raft.promises import PROMISE_MS_MAX, PromiseFile, Promises
from raft.slack import Slack
from tests.support.examples import examples
from tests.support.memory_filesystem import MemoryFileSystem
from tests.unit.raft.stage import Stage, follow
from wal.filesystem import read_file, write_durably

TIMEOUT = 1000


@pytest.fixture
def files():
    files = MemoryFileSystem(Random(1))
    files.mkdir("/")
    files.mkdir("/d")
    files.sync_directory("/")
    return files


def start(files, now=0, allowed=True):
    jobs = []
    promises = Promises(SimpleNamespace(submit_read=lambda *job: jobs.append(job)), TIMEOUT)
    promises.open(PromiseFile(files, "/d"), now, lambda: allowed)
    return promises, jobs


@pytest.mark.parametrize(("delay", "times", "expected"), [(60_000, 1, 1000), (100, 500, 2000), (5000, 500, 19_000)])
def test_slack_is_limited(delay, times, expected):
    slack = Slack(20)
    for number in range(1, times + 1):
        slack.grow(number * delay, delay, TIMEOUT)
    assert slack.ms == expected


@pytest.mark.parametrize("seed", range(examples(10)))
def test_promises_survive_crashes_and_failed_writes(files, seed):
    random, now, given = Random(seed), 0, 0
    held, inherited = {}, {}
    promises, jobs = start(files)
    for _ in range(1000):
        now += random.choice((10, 300, 2500))
        node, step = random.randrange(3), random.choice(("give", "give", "tick", "write", "write", "connect", "crash"))
        if step == "give" and (extra := promises.give(node, 15_000, now)):
            held[node], given = now + TIMEOUT + extra, given + 1
        elif step == "tick":
            promises.maybe_save(now)
        elif step == "write" and jobs:
            job, done = jobs.pop()
            job.run()
            done(OSError("late error") if random.random() < 0.2 else None)
        elif step == "connect":
            promises.reconnected(node)
            held.pop(node, None)
            inherited.pop(node, None)
        elif step == "crash":
            files.crash(random)
            promises, jobs = start(files, now)
            inherited = dict(held)
        assert promises.is_bound(now) or all(end <= now for end in inherited.values())
    assert given


def test_a_start_waits_for_the_named_nodes_or_the_whole_time_after_damage(files):
    file = PromiseFile(files, "/d")
    file.nodes = frozenset((2,))
    file.run()
    whole = read_file(files, file.path)
    flipped = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole))]
    for data in (whole, *flipped, *(whole[:end] for end in range(len(whole)))):
        write_durably(files, file.path, data)
        promises, _ = start(files)
        assert promises.is_bound(0) and not promises.is_bound(TIMEOUT + PROMISE_MS_MAX)
        promises.reconnected(2)
        promises.reconnected(3)
        assert promises.is_bound(0) == (data != whole)


def test_nothing_is_promised_or_stored_before_the_upgrade_is_finalized(files):
    promises, jobs = start(files, allowed=False)
    assert promises.give(2, 5000, 0) == 0 and not jobs


def test_a_promise_outlasts_the_session_and_the_slack(stage: Stage):
    follow(stage, 200)
    stage.driver.peers[2].promised_until_ms = stage.clock.now + 5000
    stage.driver.on_session_lost(2, Lane.CONTROL, False, False)
    stage.answer_beats(4900, 3)
    assert stage.core.role == Role.FOLLOWER and stage.driver.elections.leader_alive(stage.group)
    stage.answer_beats(1700, 3)
    assert stage.core.role == Role.PRE_CANDIDATE


@pytest.mark.parametrize("limping", [False, True])
def test_a_node_with_a_slow_disk_campaigns_later(stage: Stage, limping):
    follow(stage, 200)
    stage.driver.context.limping = limping
    lost_ms = stage.clock.now
    stage.driver.on_session_lost(2, Lane.CONTROL, True, True)
    stage.clock_until(lambda: stage.core.role == Role.PRE_CANDIDATE, 1000)
    assert stage.clock.now - lost_ms in (range(150, 281) if limping else range(50, 181))
