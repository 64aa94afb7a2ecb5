"""The rules of the keeper and the parent of `chronik run`, without processes."""

import subprocess
import sys

import pytest

from chronik._kafka.client.sharing.holdings import Holdings, Job, TopicIdPartition
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Ending
from chronik._topics.calling import PULSE
from chronik._topics.processes import keeper, totals
from chronik._topics.processes.children import BACKOFF_S_MAX, Place
from chronik._topics.processes.guard import GRACE_S, freeze_limit_s
from chronik._topics.processes.rules import FROZEN_S, UNTIMED_FROZEN_S

HANDLERS = {"quick": 3, "slow": 30, "hourly": 3600, "untimed": None}
NEVER = None


def frozen_s(monkeypatch, busy, is_binding, is_stopped=False):
    """After how long without a pulse the keeper ends a process."""
    signals = []
    monkeypatch.setattr(keeper, "descendants", lambda pid: [])
    monkeypatch.setattr(keeper, "_maybe_signal", lambda pid, number: signals.append(number))
    monkeypatch.setattr(keeper, "_state_of", lambda pid: keeper.STOPPED if is_stopped else b"R")
    signs = bytearray(byte for name in HANDLERS for byte in (name in busy, 0))
    one = keeper.Keeper(0, signs, [freeze_limit_s(timeout_s, is_binding) for timeout_s in HANDLERS.values()], FROZEN_S)
    for _ in range(3):  # the silences before a pulse do not add up
        one.tick()
    signs[PULSE] = 1
    for ticks in range(10_000):
        one.tick()
        if signals:
            return ticks * keeper.TICK_S
    return NEVER


@pytest.mark.parametrize(
    ("busy", "binding_s", "otherwise_s"),
    [
        (["quick"], 3 + GRACE_S, FROZEN_S),
        (["quick", "slow"], 30 + GRACE_S, FROZEN_S),
        (["quick", "hourly"], 3600 + GRACE_S, 3600 + GRACE_S),
        ([], FROZEN_S, FROZEN_S),
        (["untimed"], UNTIMED_FROZEN_S, NEVER),
        (["untimed", "quick"], UNTIMED_FROZEN_S, NEVER),
    ],
)
def test_a_frozen_process_ends_only_when_each_running_call_has_passed_its_timeout(monkeypatch, busy, binding_s, otherwise_s):
    assert frozen_s(monkeypatch, busy, is_binding=True) == binding_s
    assert frozen_s(monkeypatch, busy, is_binding=False) == otherwise_s


def test_a_stopped_process_is_never_ended(monkeypatch):
    assert frozen_s(monkeypatch, ["quick"], is_binding=True, is_stopped=True) is NEVER


@pytest.mark.parametrize("has_lists", [keeper.HAS_CHILD_LISTS, False], ids=["own way", "pgrep"])
def test_descendants_have_grandchildren_but_no_other_session(monkeypatch, has_lists):
    monkeypatch.setattr(keeper, "HAS_CHILD_LISTS", has_lists)
    program = """
import os, subprocess
child = subprocess.Popen(["sh", "-c", "cat <&9 & echo $!; wait"], stdout=subprocess.PIPE, pass_fds=[os.dup2(0, 9)])
apart = subprocess.Popen(["cat"], start_new_session=True)
print(child.pid, int(child.stdout.readline()), flush=True)
child.wait()
apart.wait()
"""
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        expected = sorted(map(int, process.stdout.readline().split()))
        assert sorted(keeper.descendants(process.pid)) == expected


def test_children_are_found_where_a_sandbox_shows_their_lists_but_refuses_to_open_them():
    program = """
import os, subprocess, sys

def refuse(event, arguments):
    if event in ("open", "os.listdir") and str(arguments[0]).startswith("/proc/"):
        raise PermissionError(arguments[0])

sys.addaudithook(refuse)
from chronik._topics.processes import keeper

with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
    assert keeper.descendants(os.getpid()) == [child.pid]
"""
    subprocess.run([sys.executable, "-c", program], check=True)


def test_the_wait_after_a_death_doubles_up_to_a_limit():
    place = Place()
    waits_s = []
    for _ in range(2000):
        place.notice_death("it has died", 100.0)
        waits_s.append(place.start_at_s - 100)
    assert waits_s[:5] == [0, 1, 2, 4, 8] and set(waits_s[5:]) == {BACKOFF_S_MAX}


def test_metrics_are_combined_by_their_meaning():
    def lines(calls, oldest_s, up):
        samples = {"calls_total": calls, "oldest_call_seconds": oldest_s, "up": up}
        pairs = [(f"# TYPE chronik_handler_{name} x", f'chronik_handler_{name}{{handler="a b"}} {value}') for name, value in samples.items()]
        return [line for pair in pairs for line in pair]

    assert totals.combined([lines(2, 0.5, 1), lines(3, 7.5, 0)]) == lines(5, 7.5, 0)
    assert totals.combined([lines(2, 0.5, 1), totals.counters(lines(3, 7.5, 0))]) == lines(5, 0.5, 1)
    assert totals.combined([lines(2, 0.5, 1), totals.without_up(lines(3, 7.5, 0))]) == lines(5, 7.5, 1)


@pytest.mark.parametrize(("ending", "at_once"), [(Ending.INTERRUPTED, 5), (Ending.CRASHED, 1)])
@pytest.mark.parametrize("attempts", [1, 10])
def test_jobs_take_turns_only_after_a_second_crash(ending, at_once, attempts):
    holdings = Holdings()
    holdings.prefetch = 10
    holdings.suspect_delivery = attempts
    holdings.repeats_crashes = True
    holdings.subscribe(frozenset({"jobs"}), 0)
    for offset in range(5):
        record = Record(offset=offset, timestamp=0, key=None, value=b"", headers=[])
        holdings.add(Job(TopicIdPartition("jobs", b"", 0), record, 1, 0, ending=ending), 0)
    assert len(list(iter(holdings.take, None))) == at_once
