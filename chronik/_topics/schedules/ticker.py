"""Adds the runs of one schedule when they are due. Each process has a ticker for each of its schedules, and none is in charge.

When versions of a service differ in the rule, the process that has started last sets it. It holds while the group has a member with that rule.
"""

from __future__ import annotations

import logging
import threading
from datetime import datetime
from hashlib import blake2b
from random import SystemRandom

from chronik._clock import monotonic
from chronik._jobs.client.provisioning import ensure_topic
from chronik._kafka.client.administration.group_members import describe_members
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import ClientError, RefusedError
from chronik._kafka.client.retries import Backoff
from chronik._kafka.errors import ErrorCode
from chronik._topics.errors import explained
from chronik._topics.schedules.rules import Rule
from chronik._topics.schedules.states import State, with_rule, with_tick
from chronik._topics.schedules.store import PREFIX, Look, Store, create_topic

log = logging.getLogger("chronik")

LOOK_S = 5.0
"""The longest time between two looks at the state."""
SOON_S = 0.1
STANDBY_S = (0.1, 0.5)
"""All but the writer of the last tick look so much later. Otherwise each process would write a record for each tick."""


def mark_of(rule_text: str) -> str:
    """Return the part of a member's name that shows its rule."""
    return f"@{blake2b(rule_text.encode(), digest_size=4).hexdigest()}"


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
        self._yields_to: str | None = None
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
            return self._contend(client, store, look, member)
        self._has_set_rule = True
        self._yields_to = None
        late_s = look.now_ms / 1000 - state.next_s
        standby_s = 0.0 if state == self._written else SystemRandom().uniform(*STANDBY_S)
        if late_s < 0:
            return standby_s - late_s
        if look.is_busy:
            return standby_s + max(SOON_S, late_s / 10)
        self._maybe_write(store, look, with_tick(state, look.end, self._rule, look.now_s))
        return 0.0

    def _contend(self, client: Client, store: Store, look: Look, member: str) -> float:
        """Set the rule of this process, unless one that has started later still runs."""
        state = look.state
        members = [one["member"] for one in (describe_members(client, self._topic) or {}).get("members", ())]
        if member not in members:  # the others would take the rule for that of a process that has ended
            return LOOK_S if self._has_set_rule else SOON_S
        if state is not None and self._has_set_rule and any(mark_of(state.rule) in one for one in members):
            if self._yields_to != state.rule:
                log.warning("Schedule %s follows a process that has started later: %s, not %s", self._name, state.rule, self._rule.text)
            self._yields_to = state.rule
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
