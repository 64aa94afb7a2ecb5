"""Adds the runs of one schedule when they are due. Each process has a ticker for each of its schedules, and none is in charge.

`rollouts.py` says whose rule holds when versions of a service differ in it.
"""

from __future__ import annotations

import logging
import threading
from datetime import datetime
from random import SystemRandom

from chronik._clock import monotonic
from chronik._jobs.client.provisioning import ensure_topic
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError, RefusedError
from chronik._kafka.client.retries import Backoff, WarnOnce
from chronik._kafka.errors import ErrorCode
from chronik._topics.errors import explained
from chronik._topics.rollouts import is_claimed, members_of, rule_mark
from chronik._topics.schedules.rules import Rule
from chronik._topics.schedules.states import State, with_rule, with_tick, without_ticks_until
from chronik._topics.schedules.store import PREFIX, Look, Store, create_topic, skip_runs_of_deleted_group

log = logging.getLogger("chronik")

LOOK_S = 5.0
"""The longest time between two looks at the state."""
SOON_S = 0.1
STANDBY_S = (0.1, 0.5)
"""All but the writer of the last tick look so much later. Otherwise each process would write a record for each tick."""


class Ticker:
    """The thread that keeps one schedule going, from `start` to `stop`.

    `look`: its last. `errors`: those after which it tries again. `crash`: why it has ended.
    `_has_set_rule`: its rule has been in effect since it started. `_written`: the last state that it has written.
    """

    def __init__(self, topic: str, rule: Rule) -> None:
        self.look: Look | None = None
        self.errors = Backoff()
        self.crash: Exception | None = None
        self._topic = topic
        self._name = topic.removeprefix(PREFIX)
        self._rule = rule
        self._has_set_rule = False
        self._warnings = WarnOnce()
        self._written: State | None = None
        self._lost_at: tuple[bytes, int] | None = None
        self._stopped = threading.Event()

    def start(self, client: Client, member: str) -> None:
        """`member`: the name of this process in the group."""
        threading.Thread(target=self._run, args=(client, member), name="chronik-ticker", daemon=True).start()

    def stop(self) -> None:
        """Does not wait, because a request can hang. Nothing is written after that request."""
        self._stopped.set()

    def _run(self, client: Client, member: str) -> None:
        try:
            with client, Store(client, self._topic) as store:
                while not self._stopped.is_set():
                    self._stopped.wait(self._attempt(client, store, member))
        except Exception as error:
            log.exception("Schedule %s has stopped", self._name)
            self.crash = error

    def _attempt(self, client: Client, store: Store, member: str) -> float:
        try:
            ensure_topic(client, self._topic, create_topic)
            if self.look is None:
                skip_runs_of_deleted_group(client, self._topic)
            pause_s = self._step(client, store, member)
        except (ClientError, OSError) as error:
            pause_s = self.errors.fail(error, monotonic())
            if self.errors.take_warning():
                log.warning("Schedule %s cannot tick: %s", self._name, explained(error))
        else:
            self.errors.reset()
        return min(pause_s, LOOK_S)

    def _step(self, client: Client, store: Store, member: str) -> float:
        """Make at most one change, and return the pause before the next look."""
        look = store.look()
        self.look = look
        state = look.state
        if state is None or state.rule != self._rule.text:
            return self._maybe_set_rule(client, store, look, member)
        self._has_set_rule = True
        self._warnings.report()
        late_s = look.now_ms / 1000 - state.next_s
        standby_s = 0.0 if state == self._written else SystemRandom().uniform(*STANDBY_S)
        if late_s < 0:
            return standby_s - late_s
        if look.is_busy:
            return standby_s + max(SOON_S, late_s / 10)
        restored_s = store.restored_s(look)
        if state.next_s > restored_s:
            self._maybe_write(store, look, with_tick(state, look.end, self._rule, look.now_s))
        elif self._maybe_write(store, look, without_ticks_until(state, look.end, self._rule, restored_s)):
            restored = datetime.fromtimestamp(restored_s, self._rule.zone)
            log.warning("Schedule %s was restored from a backup at %s, and skips its ticks until then, which may have run", self._name, restored)
        return 0.0

    def _maybe_set_rule(self, client: Client, store: Store, look: Look, member: str) -> float:
        """Set the rule of this process, unless one that has started later still runs."""
        state = look.state
        members = members_of(client, self._topic)
        if member not in members:
            return LOOK_S if self._has_set_rule else SOON_S
        if state is not None and self._has_set_rule and is_claimed(rule_mark(state.rule), members):
            self._warnings.report(f"Schedule {self._name} follows a process that has started later: {state.rule}, not {self._rule.text}")
            return LOOK_S
        changed = with_rule(state, look.end, self._rule, look.now_s)
        if self._maybe_write(store, look, changed):
            self._has_set_rule = True
            next_tick = datetime.fromtimestamp(changed.next_s, self._rule.zone)
            log.info("Schedule %s now has the rule %s; its next tick is at %s", self._name, self._rule.text, next_tick)
        return 0.0

    def _maybe_write(self, store: Store, look: Look, state: State) -> bool:
        """Raises RefusedError if it loses twice at one offset, which would otherwise be repeated without a pause."""
        if self._stopped.is_set():
            return False
        if store.maybe_change(look, state):
            self._written = state
            return True
        if self._lost_at == (look.topic_id, look.end):
            reason = "its newest records cannot be read; end the open transaction in it, if there is one"
            raise RefusedError(f"topic {self._topic}", ErrorCode.OFFSET_NOT_AVAILABLE, reason)
        self._lost_at = look.topic_id, look.end
        return False
