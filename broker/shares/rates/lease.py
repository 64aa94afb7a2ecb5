"""The tokens that one queue has got from its group's rate limiter. No asyncio.

A queue asks for tokens only while a fetch waits, and they expire soon. So only the coordinator can save tokens for a burst.
But an expired token is lost, and a slow rate has few. So they last longer if the rate's margin allows it, or if the node is starved.
"""

from __future__ import annotations

from collections.abc import Callable

from broker.coordinator.groups.share.rate_limiter import PAUSE_MS_MAX, TokenGrant
from broker.coordinator.groups.share.token_bucket import MARGIN, SAVED_MS
from broker.metadata.peers import TIMEOUT_MS
from broker.partition.partition import Partition
from broker.shares.base.context import ShareContext
from broker.shares.rates.requests import AskForTokens, TokenRequest
from chronik._jobs.limits import Rate
from chronik._jobs.obstacles import Obstacle

ANSWER_MS_MAX = 1_000
"""A later grant of a fast rate is not used, because it would meet those that were made since."""
TICKS = 10
"""The timer wheel has so many ticks in `SAVED_MS`. A starved node needs longer for them, because each takes a turn of its loop."""
RETRY_MS = 100
WAITING_MS = 5 * PAUSE_MS_MAX
"""Jobs count as waiting for the rate for so long after a refusal."""


class TokenLease:
    """Limits what one queue hands out to what its coordinator has granted. `wake` wakes the fetches that wait."""

    def __init__(self, group: str, partition: Partition, context: ShareContext, ask: AskForTokens, wake: Callable[[], None]) -> None:
        self.is_asking = False
        """An answer is near. A fetch waits for it, or the tokens would come when other queues have made the member busy."""
        self._group = group
        self._partition = partition
        self._context = context
        self._ask = ask
        self._wake = wake
        self._tokens = 0
        self._valid_until_ms = 0
        """The tokens may be used before this time."""
        self._ticks_left = 0
        self._too_late_ms = 0
        """While ticks are left, the tokens may also be used before this time."""
        self._may_ask = True
        self._obstacle = ""
        self._waits_until_ms = 0
        """The obstacle is reported before this time."""

    def tokens(self) -> int:
        """Return how many jobs may begin now."""
        now_ms = self._context.clock.now_ms()
        is_node_behind = self._ticks_left > 0 and now_ms < self._too_late_ms
        return self._tokens if now_ms < self._valid_until_ms or is_node_behind else 0

    def spend(self, jobs: int) -> None:
        self._tokens -= jobs

    def obstacle(self) -> str:
        """Return why jobs have lately waited for tokens, or "" if none has."""
        return self._obstacle if self._context.clock.now_ms() < self._waits_until_ms else ""

    def maybe_ask(self, jobs: int) -> None:
        """Ask for tokens for a fetch that waits. The fetch is woken when there are some, or when it may ask again."""
        if not self._may_ask:
            return
        self._may_ask = False
        asked_ms = self._context.clock.now_ms()
        self.is_asking = True
        timer = self._context.wheel.add(SAVED_MS, self._end_wait)
        request = TokenRequest(self._group, self._partition.topic, self._partition.group_id, jobs)

        def done(grant: TokenGrant | None) -> None:
            timer.pop(self._end_wait, None)
            self._note(grant, asked_ms)
            self._end_wait()

        self._ask(request, done)

    def _end_wait(self) -> None:
        self.is_asking = False
        self._wake()

    def _note(self, grant: TokenGrant | None, asked_ms: int) -> None:
        now_ms = self._context.clock.now_ms()
        rate = self._context.settings(self._group).limits.of(self._partition.topic).rate
        if rate is None:
            self._may_ask = True
            return
        if grant is None or now_ms - asked_ms > _delay_ms_max(rate):
            self._pause(RETRY_MS, Obstacle.NO_COORDINATOR)
            return
        self._tokens = grant.jobs
        self._valid_until_ms = max(now_ms + SAVED_MS, asked_ms + _harmless_delay_ms(rate))
        self._too_late_ms = asked_ms + _delay_ms_max(rate) + SAVED_MS
        self._count_ticks()
        if grant.pause_ms:
            self._pause(grant.pause_ms, Obstacle.RATE_LIMIT)
        else:
            self._may_ask = True

    def _count_ticks(self) -> None:
        if not self._tokens:
            return
        if not self._ticks_left:
            self._context.wheel.add(1, self._tick)
        self._ticks_left = TICKS

    def _tick(self) -> None:
        self._ticks_left = self._ticks_left - 1 if self._tokens else 0
        if self._ticks_left:
            self._context.wheel.add(1, self._tick)

    def _pause(self, pause_ms: int, obstacle: Obstacle) -> None:
        self._obstacle = obstacle
        self._waits_until_ms = self._context.clock.now_ms() + WAITING_MS
        self._context.wheel.add(pause_ms, self._resume)

    def _resume(self) -> None:
        self._may_ask = True
        self._wake()


def _harmless_delay_ms(rate: Rate) -> int:
    """Return how late a token can be used without exceeding the rate, or meeting the next token. It takes half of the margin."""
    return min(int(rate.period_ms * (MARGIN - 1) / 2), rate.interval_ms)


def _delay_ms_max(rate: Rate) -> int:
    """Return how late a slow node may still use a token."""
    return max(ANSWER_MS_MAX, min(rate.interval_ms, TIMEOUT_MS), _harmless_delay_ms(rate))
