"""The states of calls, against a model of plain flags."""

import random

import pytest

from chronik._topics.calls import Call, CallEvent, Calls, CallState
from chronik._topics.threads import Work


def state_of(flags):
    if CallEvent.THREAD_LEFT_BEHIND in flags:
        return CallState.ABANDONED
    if CallEvent.TASK_ENDED in flags:
        return CallState.ENDED
    if CallEvent.CLEAN_UP_TIMED_OUT in flags:
        return CallState.STUCK
    return CallState.OVERDUE if CallEvent.TIMED_OUT in flags else CallState.RUNNING


def is_possible(event, flags):
    if CallEvent.THREAD_LEFT_BEHIND in flags:
        return event == CallEvent.TASK_ENDED
    if event in flags or CallEvent.TASK_ENDED in flags:
        return False
    return event != CallEvent.CLEAN_UP_TIMED_OUT or CallEvent.TIMED_OUT in flags


@pytest.mark.parametrize("seed", range(3))
def test_a_worker_keeps_each_call_until_it_has_ended(seed):
    chance = random.Random(seed)
    calls = Calls()
    model = {}
    for _ in range(300):
        if not model or chance.random() < 0.2:
            call = Call(None)
            call.thread = Work(print, ())
            calls.tasks[call] = None
            model[call] = set()
        call = chance.choice(list(model))
        event = chance.choice(list(CallEvent))
        if chance.random() < 0.2:
            call.thread.is_done = True
        if is_possible(event, model[call]):
            calls.advance(call, event)
            model[call].add(event)
            if event == CallEvent.TASK_ENDED:
                calls.tasks.pop(call, None)
        else:
            with pytest.raises(KeyError):
                calls.advance(call, event)
        kept = {one: state_of(flags) for one, flags in model.items() if state_of(flags) != CallState.ENDED}
        assert call.state == state_of(model[call])
        assert set(calls.stuck()) == {one for one, state in kept.items() if state == CallState.STUCK}
        assert set(calls.on_threads()) == {one for one in kept if not one.thread.is_done}
