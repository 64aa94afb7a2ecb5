"""The credit of one queue under a rate. It asks for some only while a fetch waits, and saves none, so no burst can build up. No asyncio."""

from __future__ import annotations

from collections.abc import Callable

from broker.coordinator.groups.share.pacing import PAUSE_MS_MAX, SAVED_MS, Grant
from broker.partition.partition import Partition
from broker.shares.context import ShareContext
from broker.shares.permits import AskForCredit, Wish
from chronik._jobs.obstacles import Obstacle

ANSWER_MS_MAX = 1_000
"""A later grant is not used, because it would meet those that were made since."""
RETRY_MS = 100
WAITING_MS = 5 * PAUSE_MS_MAX
"""Jobs count as waiting for the rate for so long after a refusal."""


class Pace:
    """Limits what one queue hands out to what its coordinator has granted. `wake` wakes the fetches that wait.

    `is_asking`: an answer is near. A fetch waits for it, or the credit would come when other queues have made the member busy.
    `_credit` may be used before `_valid_until_ms`. `_obstacle` holds before `_waits_until_ms`.
    """

    def __init__(self, group: str, partition: Partition, context: ShareContext, ask: AskForCredit, wake: Callable[[], None]) -> None:
        self.is_asking = False
        self._group = group
        self._partition = partition
        self._context = context
        self._ask = ask
        self._wake = wake
        self._credit = 0
        self._valid_until_ms = 0
        self._may_ask = True
        self._obstacle = ""
        self._waits_until_ms = 0

    def credit(self) -> int:
        """How many jobs may begin now."""
        return self._credit if self._context.clock.now_ms() < self._valid_until_ms else 0

    def spend(self, jobs: int) -> None:
        self._credit -= jobs

    def obstacle(self) -> str:
        """Why jobs have lately waited for credit, or "" if none has."""
        return self._obstacle if self._context.clock.now_ms() < self._waits_until_ms else ""

    def maybe_ask(self, jobs: int) -> None:
        """A fetch waits for credit. It is woken when it has some, or when it may ask again."""
        if not self._may_ask:
            return
        self._may_ask = False
        asked_ms = self._context.clock.now_ms()
        self.is_asking = True
        timer = self._context.wheel.add(SAVED_MS, self._end_wait)
        wish = Wish(self._group, self._partition.topic, self._partition.group_id, jobs)

        def done(grant: Grant | None) -> None:
            timer.pop(self._end_wait, None)
            self._note(grant, asked_ms)
            self._end_wait()

        self._ask(wish, done)

    def _end_wait(self) -> None:
        self.is_asking = False
        self._wake()

    def _note(self, grant: Grant | None, asked_ms: int) -> None:
        now_ms = self._context.clock.now_ms()
        if grant is None or now_ms - asked_ms > ANSWER_MS_MAX:
            self._pause(RETRY_MS, Obstacle.NO_COORDINATOR)
            return
        self._credit = grant.jobs
        self._valid_until_ms = now_ms + SAVED_MS
        if grant.pause_ms:
            self._pause(grant.pause_ms, Obstacle.RATE_LIMIT)
        else:
            self._may_ask = True

    def _pause(self, pause_ms: int, obstacle: Obstacle) -> None:
        self._obstacle = obstacle
        self._waits_until_ms = self._context.clock.now_ms() + WAITING_MS
        self._context.wheel.add(pause_ms, self._resume)

    def _resume(self) -> None:
        self._may_ask = True
        self._wake()
