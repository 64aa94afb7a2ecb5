"""Moves a schedule to its next tick in a test."""

from __future__ import annotations

from datetime import datetime
from functools import partial

from msgspec.structs import replace

from chronik._jobs.client.provisioning import ensure_topic
from chronik._jobs.schedules import State
from chronik._topics.errors import TopicError, translated
from chronik._topics.handlers import declared, name_of
from chronik._topics.link import link_to
from chronik._topics.provisioning import ensure_group
from chronik._topics.schedules.declaring import rules
from chronik._topics.schedules.rules import Rule
from chronik._topics.schedules.states import with_rule, with_tick
from chronik._topics.schedules.store import Store, create_topic
from chronik.testing.waiting import Waiting

__tracebackhide__ = True  # as in `cluster`


def add_tick(function: object, timeout_s: float) -> datetime:
    """See `Cluster.tick`."""
    own = [one for one in declared if one.function == function and one in rules]
    if len(own) != 1:
        raise TopicError(f"{name_of(function)} has {len(own)} schedules; tick needs a function with one @chronik.every(…) above its other decorators")
    handler = own[0]
    rule = rules[handler]
    with translated(), link_to(handler.destination).client() as client:
        store = Store(client, handler.topic)
        ensure_topic(client, handler.topic, create_topic)
        ensure_group(handler.group, handler.topic, client)
        goal = f"the last run of {handler.name} did not end"
        waiting = Waiting(partial(_maybe_tick, store, rule), timeout_s, goal, lambda: "call kafka.run after each tick")
        state = waiting.block("tick")
    assert state is not None
    return datetime.fromtimestamp(state.ticked_s, rule.zone)


def _maybe_tick(store: Store, rule: Rule) -> State | None:
    """It skips no tick, however long the test has taken."""
    while not (look := store.look()).is_busy:
        state = look.state
        if state is None or state.rule != rule.text:
            state = with_rule(state, look.end, rule, look.now_s)
        ticked = replace(with_tick(state, look.end, rule, state.next_s), is_ahead=True)
        if store.maybe_change(look, ticked):
            return ticked
    return None
