"""The age of timestamps while clocks are wrong, and after their correction, against the true time."""

import random

import pytest

from broker.io.ages import UNKNOWN
from broker.io.clock_history import DOUBT_MS, DOUBTS_MAX, RESTART_MS, STRETCHES_MAX, TOLERANCE_MS
from broker.io.cluster_time import ClusterTime
from broker.node.parts.clock_file import SAVE_EVERY_MS, ClockFile
from tests.support.examples import examples
from tests.support.memory_filesystem import MemoryFileSystem

MINUTE_MS = 60_000
DAY_MS = 86_400_000
TICK_MS = 20_000


class Machine:
    """The part of a node that keeps the time. It is its own disk thread."""

    def __init__(self, world, node):
        self.world = world
        self.node = node
        self.ahead_ms = 0
        self.files = MemoryFileSystem(random.Random(node))
        self.files.mkdir("data")
        self.time = None

    def steady_ms(self):
        return self.world.true_ms - self.booted_ms

    def own_ms(self):
        return self.world.true_ms + self.ahead_ms

    def start(self):
        self.booted_ms = self.world.true_ms - 1_000 * self.node
        self.time = ClusterTime(self.node, self.own_ms, self.steady_ms)
        self.time.set_brokers(range(1, len(self.world.machines) + 1))
        self.file = ClockFile(self.files, "data", self.time.history)
        self.file.open(self.steady_ms())

    def kill(self):
        self.time = None

    def submit_read(self, job, done):
        try:
            job.run()
        except OSError as error:
            done(error)
        else:
            done(None)

    def age_ms(self, stamp_ms):
        return self.time.ages().age_ms(stamp_ms)


class World:
    def __init__(self, count=1):
        self.true_ms = 1_800_000_000_000
        self.machines = [Machine(self, node) for node in range(1, count + 1)]
        for machine in self.machines:
            machine.start()
        self.run()

    def running(self):
        return [one for one in self.machines if one.time is not None]

    def run(self, duration_ms=TICK_MS):
        for _ in range(duration_ms // TICK_MS):
            self.true_ms += TICK_MS
            for one in self.running():
                for other in self.running():
                    if other is not one:
                        one.time.note(other.node, other.own_ms(), one.steady_ms(), other.time.history.report())
                one.time.observe()
                one.file.maybe_save(one, one.steady_ms())

    def restart(self, machines, downtime_ms):
        for machine in machines:
            machine.kill()
        self.true_ms += downtime_ms
        for machine in machines:
            machine.start()
        self.run()


def test_an_ordinary_restart_delays_nothing():
    world = World()
    world.run(SAVE_EVERY_MS - TICK_MS)
    world.restart(world.machines, RESTART_MS - SAVE_EVERY_MS)
    assert world.machines[0].time.ages() == (world.true_ms, ())


@pytest.mark.parametrize("count", [1, 3])
def test_a_long_downtime_is_believed_after_an_hour_of_running_and_new_things_age_meanwhile(count):
    world = World(count)
    machine, old_ms = world.machines[0], world.true_ms
    world.restart(world.machines, 30 * DAY_MS)
    new_ms = world.true_ms
    world.run(DOUBT_MS // 2)
    world.restart(world.machines, 0)
    assert machine.age_ms(old_ms) < DOUBT_MS
    assert machine.age_ms(new_ms) == world.true_ms - new_ms
    assert machine.time.doubted_ms() >= 30 * DAY_MS
    world.run(DOUBT_MS // 2 + SAVE_EVERY_MS)
    assert machine.time.ages() == (world.true_ms, ())
    assert machine.time.doubted_ms() == 0


def test_a_machine_that_runs_for_minutes_each_day_believes_its_downtimes_one_by_one():
    world = World()
    first_ms = world.true_ms
    for _ in range(30):
        world.restart(world.machines, DAY_MS)
        world.run(10 * MINUTE_MS)
    assert 23 * DAY_MS < world.machines[0].age_ms(first_ms) < 30 * DAY_MS


def test_a_node_that_was_down_takes_the_word_of_the_others():
    world = World(3)
    first, second, _ = world.machines
    first.kill()
    world.run(10 * MINUTE_MS)
    first.start()
    world.run()
    second.kill()
    world.run(5 * MINUTE_MS)
    assert first.time.passed_ms() == world.true_ms


def test_a_real_correction_is_believed_and_makes_nothing_older():
    """A paused virtual machine looks the same: its monotonic clock stands still, and its wall clock is set later."""
    world = World()
    (machine,) = world.machines
    stamp_ms = machine.own_ms()
    world.run(2 * DOUBT_MS)
    machine.ahead_ms = 400 * DAY_MS
    world.run(DOUBT_MS + TICK_MS)
    assert machine.time.passed_ms() == machine.own_ms()
    assert machine.age_ms(stamp_ms) == 3 * DOUBT_MS + TICK_MS


def test_a_step_has_no_effect_even_before_it_is_noticed():
    world = World()
    (machine,) = world.machines
    machine.ahead_ms = 30 * DAY_MS
    assert machine.time.passed_ms() == world.true_ms


def test_a_producer_beside_the_one_wrong_clock_is_covered_and_other_old_timestamps_stay_old():
    world = World(3)
    wrong, leader, _ = world.machines
    wrong.ahead_ms = -30 * DAY_MS
    world.run()
    assert leader.age_ms(wrong.own_ms()) == 0
    assert leader.age_ms(world.true_ms - 10 * DAY_MS) == 10 * DAY_MS


def test_a_damaged_file_is_a_reason_for_doubt(caplog):
    world = World()
    (machine,) = world.machines
    machine.files.open("data/clock", write=True).pwrite(b"9", 12)
    machine.ahead_ms = 30 * DAY_MS
    world.restart(world.machines, 0)
    assert "data/clock cannot be read (its checksum is wrong)" in caplog.text
    assert machine.age_ms(world.true_ms) <= 0
    world.run(DOUBT_MS)
    assert machine.time.passed_ms() == machine.own_ms()


def test_a_full_disk_stops_no_start_and_the_file_follows(caplog):
    world = World()
    (machine,) = world.machines
    machine.files.faults.free_bytes = 0
    world.restart(world.machines, 0)
    world.run(10 * MINUTE_MS)
    assert caplog.text.count("data/clock cannot be written") == 1
    machine.files.faults.free_bytes = None
    world.run()
    world.restart(world.machines, 0)
    assert machine.time.passed_ms() == world.true_ms


def test_a_clock_that_runs_away_is_not_believed_and_its_history_stays_small():
    world = World()
    (machine,) = world.machines
    for _ in range(4 * STRETCHES_MAX):
        machine.ahead_ms += DAY_MS
        world.run()
    report = machine.time.history.report()
    assert (len(report.stretches), len(report.doubts)) == (STRETCHES_MAX, DOUBTS_MAX)
    assert machine.time.passed_ms() == world.true_ms


@pytest.mark.parametrize("seed", range(examples(100)))
def test_nothing_seems_older_than_it_is_and_everything_ages_after_the_correction(seed):
    rng = random.Random(seed)
    world = World(rng.choice((1, 1, 2, 3, 5)))
    stamps = []  # each with the true time

    def live(duration_ms):
        for _ in range(duration_ms // TICK_MS):
            world.run()
            stamper = rng.choice(world.running())
            stamps.append((rng.choice((stamper.time.now_ms, stamper.own_ms))(), world.true_ms))
            ages = rng.choice(world.running()).time.ages()
            assert ages.passed_ms <= world.true_ms + TOLERANCE_MS
            assert [one for one in stamps if ages.age_ms(one[0]) > world.true_ms - one[1] + TOLERANCE_MS] == []

    def set_clocks(machines, ahead_ms):
        if rng.random() < 0.5:
            for machine in machines:
                machine.ahead_ms = ahead_ms
            world.restart(machines, rng.choice((0, 10_000, 5 * MINUTE_MS)))
        for machine in machines:
            machine.ahead_ms = ahead_ms
            live(rng.choice((0, TICK_MS)))

    for _ in range(3):
        live(rng.randrange(TICK_MS, 3 * MINUTE_MS))
        wrong = rng.sample(world.machines, rng.choice((1, len(world.machines))))
        set_clocks(wrong, rng.choice((-1, 1)) * rng.randrange(DAY_MS, 4_000 * DAY_MS))
        live(rng.randrange(TICK_MS, 5 * MINUTE_MS))
        if rng.random() < 0.3:
            world.restart([rng.choice(world.machines)], 10_000)
        set_clocks(wrong, 0)

    corrected_ms = world.true_ms
    world.run(DOUBT_MS + RESTART_MS)
    for machine in world.machines:
        assert machine.time.passed_ms() == world.true_ms != UNKNOWN
        assert min(machine.age_ms(stamp_ms) for stamp_ms, _ in stamps) >= world.true_ms - corrected_ms - RESTART_MS
