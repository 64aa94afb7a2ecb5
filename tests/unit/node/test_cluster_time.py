"""The time of the cluster, while single clocks are wrong."""

import random
from types import SimpleNamespace

import pytest

from broker.config import WORKER_STRIDE
from broker.io.ages import UNKNOWN
from broker.io.clock_history import TOLERANCE_MS
from broker.io.cluster_time import ROUND_TRIP_MS_MAX, VALID_MS, ClusterTime
from tests.support.examples import examples

DAY_MS = 86_400_000
TRUE_MS = 1_800_000_000_000


def machine(brokers, own_ahead_ms=0):
    world = SimpleNamespace(steady_ms=5_000, ahead_ms=own_ahead_ms)
    world.true_ms = lambda: TRUE_MS + world.steady_ms
    world.time = ClusterTime(1, lambda: world.true_ms() + world.ahead_ms, lambda: world.steady_ms)
    world.time.set_brokers(brokers)
    world.read = lambda broker, ahead_ms=0: world.time.note(broker, world.true_ms() + ahead_ms, world.steady_ms)
    return world


def test_a_single_machine_has_its_own_time():
    world = machine([1, 1 + WORKER_STRIDE], DAY_MS)
    assert world.time.now_ms() == world.time.passed_ms() == world.true_ms() + DAY_MS


@pytest.mark.parametrize("jump_ms", [30 * DAY_MS, -30 * DAY_MS])
def test_a_jump_has_no_effect_even_before_the_next_reading(jump_ms):
    world = machine([1, 2, 3])
    world.read(2)
    world.read(3)
    world.ahead_ms = jump_ms
    assert world.time.now_ms() == world.time.passed_ms() == world.true_ms()


def test_a_clock_near_the_others_is_used_as_it_is():
    world = machine([1, 2, 3], TOLERANCE_MS)
    world.read(2)
    world.read(3)
    assert (world.time.now_ms(), world.time.passed_ms()) == (world.true_ms() + TOLERANCE_MS, world.true_ms())


def test_nothing_is_old_without_recent_answers_of_a_majority():
    world = machine([1, 2, 3])
    assert world.time.passed_ms() == UNKNOWN
    world.time.note(2, world.true_ms(), world.steady_ms - ROUND_TRIP_MS_MAX - 1)
    world.read(9)
    assert world.time.passed_ms() == UNKNOWN
    world.read(2)
    assert world.time.passed_ms() == world.true_ms()
    world.steady_ms += VALID_MS + 1
    assert (world.time.now_ms(), world.time.passed_ms()) == (world.true_ms(), UNKNOWN)


def test_a_machine_that_is_down_still_decides_which_timestamps_are_right():
    world = machine([1, 2, 3])
    world.read(3)
    world.steady_ms += DAY_MS
    world.read(2)
    world.ahead_ms = -30 * DAY_MS
    assert world.time.now_ms() == world.true_ms()


def test_the_workers_of_a_machine_have_one_vote():
    workers = [2 + number * WORKER_STRIDE for number in range(8)]
    world = machine([1, 3, *workers])
    world.read(3)
    for worker in workers:
        world.read(worker, DAY_MS)
    assert world.time.now_ms() == world.time.passed_ms() == world.true_ms()


@pytest.mark.parametrize("seed", range(examples(200)))
def test_a_minority_of_wrong_clocks_makes_nothing_older(seed):
    rng = random.Random(seed)
    nodes = range(1, rng.randrange(3, 9))
    wrong = {node: rng.choice((-1, 1)) * rng.randrange(2 * TOLERANCE_MS, 99 * DAY_MS) for node in rng.sample(nodes, (len(nodes) - 1) // 2)}
    world = machine(nodes, wrong.get(1, 0))
    for node in rng.sample(nodes[1:], len(nodes) - 1):
        assert world.time.passed_ms() <= world.true_ms()
        world.read(node, wrong.get(node, 0))
        world.steady_ms += rng.randrange(1_000)
    assert world.time.now_ms() == world.time.passed_ms() == world.true_ms()
