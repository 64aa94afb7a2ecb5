"""Workers are restarted, added and removed under load. `-s` shows the figures."""

from pathlib import Path

import pytest

from tests.integration.support.load import Load
from tests.integration.support.machine import Machine, as_cluster, change, replica_counts, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.mark.parametrize(("count", "steps"), [(2, (3, 2)), (3, ()), pytest.param(2, (4, 2, 4, 2), marks=pytest.mark.long)])
def test_rolling_restart_and_scaling_fail_no_send_and_lose_and_repeat_nothing(tmp_path: Path, count: int, steps: tuple[int, ...]) -> None:
    with running(Machine(tmp_path, count)) as machine:
        with Load(as_cluster(machine), replicas=count) as load:
            before = machine.pids()
            load.repeats_commits = count < 3  # one of two replicas is no majority
            assert change(machine, "/restart")["lastError"] is None and not machine.pids() & before
            load.wait_progress()
            load.repeats_commits = False
            for number in steps:
                load.wait_progress()
                found = change(machine, "/scale", workers=number)
                assert (found["numWorkers"], found["lastError"]) == (number, None)
                assert len(replica_counts(machine, ("sent", "booked"))) == number  # to even out sizes, one topic may move as a whole
                counts = replica_counts(machine).values()
                assert max(counts) - min(counts) <= 1
            found = change(machine, "/scale", workers=count - 1)
            assert (found["numWorkers"], found["lastError"]["code"]) == (count, "too_few_nodes")
        assert load.problems() == [] and "Traceback" not in machine.log.read_text()
        print(f"\n{count} workers: {len(load.sent)} sent, {len(load.committed)} in transactions, longest pause {load.longest_pause_s():.1f} s")
