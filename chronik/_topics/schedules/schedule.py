"""Adds the runs of one schedule when they are due. Each process does that for each of its schedules, and none is in charge.

`ticker.py` gives it its turns. `rollouts.py` says whose rule holds when versions of a service differ in it.
"""

from __future__ import annotations

import logging
from datetime import datetime
from math import inf
from random import SystemRandom

from msgspec.structs import replace

from chronik._clock import monotonic, wall_time
from chronik._jobs.client.provisioning import ensure_topic
from chronik._jobs.schedules import State, rival_processes
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError, RefusedError
from chronik._kafka.client.retries import Backoff, WarnOnce
from chronik._kafka.errors import ErrorCode
from chronik._topics.errors import explained
from chronik._topics.handlers import BACKOFF_S_MAX
from chronik._topics.rollouts import is_claimed, members_of, rule_mark
from chronik._topics.schedules.rules import Rule
from chronik._topics.schedules.services import ClashWatch
from chronik._topics.schedules.states import (
    CLOCK_SKEW_S,
    grace_of,
    is_out_of_reach,
    with_rule,
    with_tick,
    within_reach,
    without_ticks_until,
)
from chronik._topics.schedules.store import PREFIX, TRIES, Look, Store, create_topic, skip_runs_of_deleted_group
from chronik._topics.schedules.successes import Successes

log = logging.getLogger("chronik")

SOON_S = 0.1
LATER_S = 5.0
STANDBY_S = (0.1, 0.5)
"""All but the writer of the last tick look so much later. Otherwise each process would write a record for each tick."""
MEMBERS_S = 60.0
"""A turn looks for other services among the members, unless one has done so within this time."""
FIRST_LOOK_S = 30.0
"""The look of the start serves for so long, while the schedule only waits to become a member."""
BUSY_S = 60
"""While a run is unfinished, the schedule has a turn this often, because a wrong clock could postpone its retry."""


class Schedule:
    """A schedule as one process keeps it going. It has one turn at a time, on any thread.

    `member` is the name of this process in the group. `timeout_s` and `backoff_s_max` are those of its handler.
    """

    def __init__(self, topic: str, rule: Rule, member: str, timeout_s: float | None = None, backoff_s_max: float = BACKOFF_S_MAX) -> None:
        self.topic = topic
        self.look: Look | None = None
        """It is that of the last turn."""
        self.is_waiting = False
        """It needs no turn before its next tick, unless its state changes."""
        self.is_stopped = False
        self.has_news = False
        """A call has succeeded since its last turn began, so it needs another."""
        self.errors = Backoff()
        """It tries again after these."""
        self.crash: Exception | None = None
        """It has ended with this."""
        self._name = topic.removeprefix(PREFIX)
        self._rule = rule
        self._member = member
        self._backoff_s_max = backoff_s_max
        self._grace_s = grace_of(rule, timeout_s, int(wall_time()))
        self._successes = Successes()
        self._rivals_change: tuple[tuple[str, ...], tuple[str, ...]] = (), ()
        """The last check of the members has found the first in the state, and wants the second there."""
        self._hastened: tuple[bytes, int] | None = None
        """It has the id of the topic, and the offset of the last run whose wait it has ended."""
        self._has_set_rule = False
        """Its rule has been in effect since it started."""
        self._warnings = WarnOnce()
        self._clashes = ClashWatch(self._name, member)
        self._members_read_s: float | None = None
        """It is None until it has found itself among them."""
        self._joining = Backoff(first_pause_s=SOON_S, longest_pause_s=LATER_S)
        self._first_look_s = -inf
        """It has got the look of the start at this time, and that has shown nothing to do for `FIRST_LOOK_S`."""
        self._written: State | None = None
        """It has written this state last."""
        self._lost_at: tuple[bytes, int] | None = None
        self._restored: tuple[bytes, int] | None = None
        """It has the id of the topic, and the time of its restore."""

    @property
    def has_ended(self) -> bool:
        return self.is_stopped or self.crash is not None

    @property
    def has_unstored_success(self) -> bool:
        return not self._successes.is_stored

    def note_success(self) -> None:
        """A call has just returned. The next turn stores that."""
        self._successes.returned_s = monotonic()
        self.has_news = True

    @property
    def has_joined(self) -> bool:
        return self._members_read_s is not None

    def begin_with(self, look: Look) -> None:
        """Give it a look before its first turn. The runs of a deleted group must have been skipped."""
        self.look = look
        state = look.state
        if state is None or state.rule != self._rule.text:
            return
        self._successes.remember(state, look)
        has_succeeded = state.run is not None and not state.is_run and state.succeeded_s >= state.run.due_s
        if look.is_busy and not has_succeeded:
            return  # only its own look shows when the run is repeated
        is_within_reach = not state.is_out_of_reach and not is_out_of_reach(state, self._rule, look.now_s)
        if is_within_reach and state.next_s > look.now_s + 2 * FIRST_LOOK_S:
            self._has_set_rule = True
            self.look = look._replace(is_busy=False)
            self._first_look_s = monotonic()

    def take_turn(self, client: Client) -> float:
        """Make at most one change, and return the pause before the next turn."""
        self.is_waiting = False
        self.has_news = False
        if self.has_ended:
            return LATER_S
        try:
            return self._attempt(client, Store(client, self.topic))
        except Exception as error:
            log.exception("Schedule %s has stopped", self._name)
            self.crash = error
            return LATER_S

    def store_last_success(self, client: Client) -> None:
        """Store the success of a call that has returned while the process was stopping, and had no more turns."""
        store = Store(client, self.topic)
        problem = "other processes keep changing its state"
        try:
            for _ in range(TRIES):
                look = store.look()
                changed = look.state and self._successes.added_to(look.state, look, self._successes.returned_s)
                if changed is None or changed == look.state or store.maybe_change(look, self._with_grace(replace(changed, offset=look.end))):
                    return
        except (ClientError, OSError) as error:
            problem = explained(error)
        log.warning("Schedule %s has succeeded, but cannot store the time: %s", self._name, problem)

    def pause_s(self, now_ms: int) -> float:
        """Return the time until its turn for the next tick, by the leader's clock."""
        assert self.look is not None and self.look.state is not None
        state = self.look.state
        turn_s = min(state.next_s, self.look.now_s + BUSY_S) if self.look.is_busy else state.next_s
        return turn_s - now_ms / 1000 + self._standby_s(state)

    def _standby_s(self, state: State) -> float:
        return 0.0 if state == self._written else SystemRandom().uniform(*STANDBY_S)

    def _attempt(self, client: Client, store: Store) -> float:
        age_s = monotonic() - self._first_look_s
        try:
            if self.look is not None and not self.has_joined and age_s < FIRST_LOOK_S and self._successes.is_stored:
                pause_s = self._wait_for_tick(client, store, self.look._replace(now_ms=self.look.now_ms + round(1000 * age_s)))
            else:
                self._first_look_s = -inf
                ensure_topic(client, self.topic, create_topic)
                if self.look is None:
                    skip_runs_of_deleted_group(client, self.topic)
                pause_s = self._step(client, store)
        except (ClientError, OSError) as error:
            pause_s = self.errors.fail(error, monotonic())
            if self.errors.take_warning():
                log.warning("Schedule %s cannot tick: %s", self._name, explained(error))
        else:
            self.errors.reset()
        return pause_s

    def _step(self, client: Client, store: Store) -> float:
        look = store.look()
        self.look = look
        state = look.state
        if state is not None and (self._maybe_store_success(store, look, state) or self._maybe_hasten(store, look, state)):
            return 0.0
        if state is None or state.rule != self._rule.text:
            return self._maybe_set_rule(client, store, look)
        self._has_set_rule = True
        if is_out_of_reach(state, self._rule, look.now_s):
            return self._maybe_mend(store, look, state)
        self._warnings.report()
        if self._maybe_note(store, look, state, replace(state, is_out_of_reach=False)):
            return 0.0
        late_s = look.now_ms / 1000 - state.next_s
        if late_s < 0:
            return self._wait_for_tick(client, store, look)
        if look.is_busy:
            return self._standby_s(state) + max(SOON_S, late_s / 10)
        restored_s = self._restored_s(store, look)
        if state.next_s > restored_s:
            self._maybe_write(store, look, with_tick(state, look.end, self._rule, look.now_s))
        elif self._maybe_write(store, look, without_ticks_until(state, look.end, self._rule, restored_s)):
            text = "Schedule %s was restored from a backup at %s, and skips its ticks until then, which may have run"
            log.warning(text, self._name, self._time(restored_s))
        return 0.0

    def _wait_for_tick(self, client: Client, store: Store, look: Look) -> float:
        """It first looks for other services. Of two that start together, at least one sees the other, because each waits until it is a member."""
        began_s = monotonic()
        if self._members_read_s is None or began_s - self._members_read_s >= MEMBERS_S:
            self._read_members(client)
        if look.state is not None and self._maybe_store_rivals(store, look, look.state):
            return 0.0
        pause_s = self.pause_s(look.now_ms) - (monotonic() - began_s)
        self.is_waiting = self.has_joined
        return pause_s if self.is_waiting else min(pause_s, self._joining.fail(None, began_s))

    def _read_members(self, client: Client) -> list[str]:
        members = members_of(client, self.topic)
        if self._member in members:
            self._members_read_s = monotonic()
            self._check_services(members, self._members_read_s)
        return members

    def _check_services(self, members: list[str], now_s: float) -> None:
        """A stored clash stands while both of its services are members. So processes that see different rivals do not take turns."""
        found = self._clashes.check(members, now_s)
        stored = () if self.look is None or self.look.state is None else self.look.state.rivals
        self._rivals_change = stored, (stored if rival_processes(stored, members) else found)

    def _maybe_store_rivals(self, store: Store, look: Look, state: State) -> bool:
        """If another process has changed them since the check, its finding is the newer one."""
        stored, wanted = self._rivals_change
        if state.rivals == stored and self._maybe_note(store, look, state, replace(state, rivals=wanted)):
            return True
        self._rivals_change = (), ()
        return False

    def _maybe_store_success(self, store: Store, look: Look, state: State) -> bool:
        """Return whether it has tried to."""
        returned_s = self._successes.returned_s
        changed = self._successes.added_to(state, look, returned_s)
        if changed == state or self._maybe_write(store, look, replace(changed, offset=look.end)):
            self._successes.stored_s = returned_s
        return changed != state

    def _maybe_hasten(self, store: Store, look: Look, state: State) -> bool:
        """End a wait of the run that a wrong clock has set, and return whether it has done so.

        A backoff is such a wait if the handler has none so long. `Retry` can ask for any time, so only a run from the future shows it, and only once.
        """
        run = state.run
        if run is None:
            return False
        due_s = look.due_ms // 1000
        future_s = look.now_s + CLOCK_SKEW_S
        is_beyond_backoff = look.is_backoff and due_s > future_s + self._backoff_s_max
        is_from_future = not state.is_ahead and due_s >= run.due_s > future_s and self._hastened != (look.topic_id, run.offset)
        if not (is_beyond_backoff or is_from_future):
            return False
        store.end_wait(look, run)
        self._hastened = look.topic_id, run.offset
        log.warning("Schedule %s would repeat its run only at %s, because a clock was wrong. It repeats it now", self._name, self._time(due_s))
        return True

    def _maybe_set_rule(self, client: Client, store: Store, look: Look) -> float:
        """Set the rule of this process, unless one that has started later still runs."""
        state = look.state
        members = self._read_members(client)
        if self._member not in members:
            return LATER_S if self._has_set_rule else self._joining.fail(None, monotonic())
        if state is not None and self._has_set_rule and is_claimed(rule_mark(state.rule), members):
            self._warnings.report(f"Schedule {self._name} follows a process that has started later: {state.rule}, not {self._rule.text}")
            return LATER_S
        changed = with_rule(state, look.end, self._rule, look.now_s)
        if self._maybe_write(store, look, changed):
            self._has_set_rule = True
            log.info("Schedule %s now has the rule %s; its next tick is at %s", self._name, self._rule.text, self._time(changed.next_s))
        return 0.0

    def _maybe_mend(self, store: Store, look: Look, state: State) -> float:
        """Bring the next tick back, unless this machine's clock says that the leader's is behind. Old ticks would then run again."""
        problem = f"Schedule {self._name} has its next tick out of reach, at {self._time(state.next_s)}"
        if not is_out_of_reach(state, self._rule, int(wall_time())):
            self._warnings.report(f"{problem}, because the broker's clock is behind that of this machine. Correct the clock that is wrong")
            return 0.0 if self._maybe_note(store, look, state, replace(state, is_out_of_reach=True)) else LATER_S
        self._warnings.report(f"{problem}, because a clock was wrong. It goes on with its next tick by the present time")
        self._maybe_write(store, look, within_reach(state, look.end, self._rule, look.now_s))
        return 0.0

    def _restored_s(self, store: Store, look: Look) -> int:
        """A time in the future was written by a wrong clock."""
        if self._restored is None or self._restored[0] != look.topic_id or self._restored[1] > look.now_s + CLOCK_SKEW_S:
            self._restored = look.topic_id, store.restored_s(look)
        return self._restored[1]

    def _maybe_note(self, store: Store, look: Look, state: State, changed: State) -> bool:
        """Try to store a change that adds no run. Return False if there is none."""
        if changed == state:
            return False
        self._maybe_write(store, look, replace(changed, offset=look.end))
        return True

    def _with_grace(self, state: State) -> State:
        """The grace belongs to the rule, so only a process that has the rule in effect sets it."""
        return replace(state, grace_s=self._grace_s) if state.rule == self._rule.text else state

    def _maybe_write(self, store: Store, look: Look, state: State) -> bool:
        """Raises RefusedError if it loses twice at one offset, which would otherwise be repeated without a pause."""
        if self.is_stopped:
            return False
        state = self._with_grace(state)
        if store.maybe_change(look, state):
            self._written = state
            return True
        if self._lost_at == (look.topic_id, look.end):
            reason = "its newest records cannot be read; end the open transaction in it, if there is one"
            raise RefusedError(f"topic {self.topic}", ErrorCode.OFFSET_NOT_AVAILABLE, reason)
        self._lost_at = look.topic_id, look.end
        return False

    def _time(self, time_s: int) -> datetime:
        return datetime.fromtimestamp(time_s, self._rule.zone)
