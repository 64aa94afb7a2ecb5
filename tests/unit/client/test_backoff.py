"""The pauses and warnings of every loop that retries."""

import random

from chronik._kafka.client.errors import NoBrokerError, RefusedError
from chronik._kafka.client.producing.delivery import Delivery
from chronik._kafka.client.producing.topic_queue import TopicQueue
from chronik._kafka.client.retries import JITTER, Backoff, WarnOnce
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import RECLAIM_MS

AWAY = NoBrokerError("away")
DENIED = RefusedError("fetch", ErrorCode.TOPIC_AUTHORIZATION_FAILED)


def failures(backoff, error, seconds):
    """Yield the time of each failure, and the pause after it."""
    now_s = 0.0
    while now_s < seconds:
        pause_s = backoff.fail(error, now_s)
        yield now_s, pause_s
        now_s += pause_s


def test_pauses_are_short_during_an_election_and_then_still_in_time_to_reclaim_locks():
    pauses = dict(failures(Backoff(), AWAY, 3600))
    assert max(pause_s for at_s, pause_s in pauses.items() if at_s < 5) < 0.15
    late = [pause_s for at_s, pause_s in pauses.items() if at_s >= 5]
    assert 1 <= min(late) < max(late) < RECLAIM_MS / 1000 - 0.5


def test_a_slow_loop_doubles_its_pauses_up_to_the_longest():
    pauses = [pause_s for _, pause_s in failures(Backoff(first_pause_s=5, longest_pause_s=60), None, 600)]
    for pause_s, nominal_s in zip(pauses[:6], (5, 10, 20, 40, 60, 60), strict=True):
        assert nominal_s <= pause_s <= nominal_s * (1 + JITTER)


def test_a_problem_is_logged_again_only_after_it_has_ended(caplog):
    warnings = WarnOnce()
    for problems in (["100 %"], ["100 %", "b"], ["b"], [], ["b"]):
        warnings.report(*problems)
    assert caplog.messages == ["100 %", "b", "b"]


def test_jitter_does_not_depend_on_the_seed_of_the_program():
    state = random.getstate()
    assert list(failures(Backoff(), AWAY, 10)) != list(failures(Backoff(), AWAY, 10))
    assert random.getstate() == state


def test_a_success_or_a_gap_ends_the_outage():
    backoff = Backoff(gap_s=10)
    list(failures(backoff, AWAY, 20))
    assert backoff.fail(AWAY, 40) < 0.1
    assert backoff.fail(AWAY, 46) >= 1
    backoff.reset()
    assert backoff.fail(AWAY, 47) < 0.1


def test_an_outage_is_reported_after_an_election_and_a_refusal_at_once():
    for error, first_s in ((AWAY, 5), (DENIED, 0)):
        backoff = Backoff()
        first, second = (at_s for at_s, _ in failures(backoff, error, 50) if backoff.take_warning())
        assert int(first) == first_s
        assert 30 <= second - first < 32


def test_one_warning_hides_no_other_error():
    backoff = Backoff()
    for error in (DENIED, RefusedError("heartbeat", ErrorCode.GROUP_AUTHORIZATION_FAILED)):
        backoff.fail(error, 0)
        assert backoff.take_warning()


def test_a_producer_backs_off_however_many_records_arrive():
    queue = TopicQueue("orders")
    asked = []
    for tick in range(2000):
        now_s = tick / 100
        queue.add(Delivery("orders", [Record(0, 0, None, b"")], [None], 60, print), None, now_s)
        queue.plan_refresh(now_s)
        if now_s >= queue.refresh_at_s:
            asked.append(now_s)
            queue.refresh(AWAY, now_s, outlasts_outage=True)
    assert sum(at_s < 5 for at_s in asked) > 25
    assert 5 <= sum(at_s >= 10 for at_s in asked) <= 10
