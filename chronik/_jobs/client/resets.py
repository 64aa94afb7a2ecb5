"""Plans the reset of a share group for the command and the console: counts the jobs that it repeats, keeps and drops. Raises ClientError.

A reset is a replay or a skip. A replay keeps the unfinished jobs before the new offsets, and a skip cancels them.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from chronik._jobs.client.losses import loss_lines
from chronik._jobs.client.requests import ask_all
from chronik._jobs.queries import END, JobQuery, JobState
from chronik._jobs.reports import JobLoss, JobLosses, State
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.errors import RefusedError, UnsupportedApiError
from chronik._kafka.client.partitions import TopicPartition

CANNOT_KEEP = "only Chronik 0.7.0 or later keeps unfinished jobs through a reset, after chronik upgrade finalize"


class Move(NamedTuple):
    """A move has the jobs around the new offset of one partition."""

    repeats: int
    """So many finished jobs lie at the offset or after it."""
    passes: int
    """So many unfinished jobs lie before it."""
    states: Counter[State] | None = None
    """It has the latter by state. If it is None, the broker tells only offsets, and both numbers are upper bounds."""
    enters_backlog: bool = False
    """The record just before the offset is a waiting job."""
    can_keep: bool = False


class ResetPlan(NamedTuple):
    """A plan says what the reset of one group does."""

    group: str
    moves: Mapping[TopicPartition, Move]
    is_replay: bool

    @property
    def keeps_unfinished(self) -> bool:
        return self.is_replay and all(move.can_keep for move in self.moves.values())

    def counts(self, *tps: TopicPartition) -> dict[str, int]:
        """Return the fields for JSON, of these partitions or of all."""
        moves = [self.moves[tp] for tp in tps or self.moves]
        passed = sum(move.passes for move in moves)
        return {
            "repeated_jobs": sum(move.repeats for move in moves),
            "kept_jobs": passed if self.keeps_unfinished else 0,
            "dropped_jobs": 0 if self.keeps_unfinished else passed,
        }

    @property
    def is_exact(self) -> bool:
        return all(move.states is not None for move in self.moves.values())

    def loss_lines(self) -> list[str]:
        """Return the sentences about dropped jobs, and none if nothing is dropped."""
        dropped = self.counts()["dropped_jobs"]
        if not dropped:
            return []
        by_topic: defaultdict[str, Counter[State]] = defaultdict(Counter)
        for (topic, _), move in self.moves.items():
            by_topic[topic].update(move.states)
        lines = loss_lines(JobLosses(dropped, 0, [JobLoss(self.group, topic, dict(states)) for topic, states in sorted(by_topic.items())], []))
        if not self.is_exact:
            lines = [f"this drops unfinished jobs of group {self.group}: up to {dropped}"]
        return [*lines, CANNOT_KEEP] if self.is_replay else lines


def plan_reset(client: Client, group: str, offsets: Mapping[TopicPartition, int], is_replay: bool | None) -> ResetPlan:
    """Count the jobs around the new `offsets`.

    Unless `is_replay` decides, it is a skip only if it moves into the backlog and repeats nothing. So a replay that is run twice stays one.
    """
    try:
        moves = {tp: _counted_move(client, group, tp, offset) for tp, offset in offsets.items()}
    except UnsupportedApiError, RefusedError:  # also for a user who may see offsets, but no jobs
        moves = _estimated_moves(client, group, offsets)
    if is_replay is None:
        repeats_jobs = any(move.repeats for move in moves.values())
        is_replay = repeats_jobs or not any(move.enters_backlog for move in moves.values())
    return ResetPlan(group, moves, is_replay)


def replays(way: str, value: int = 0) -> bool | None:
    """Return whether a way of `groups.new_offsets` is a replay, or None if that depends on the jobs."""
    return False if way == "latest" or (way == "by" and value > 0) else None


def _counted_move(client: Client, group: str, tp: TopicPartition, offset: int) -> Move:
    states: Counter[State] = Counter()
    for answer in ask_all(client, group, JobQuery(*tp, 0, offset, spans_max=0)):
        for state, _, jobs in answer.counts:
            states[state.value] += jobs
    after = list(ask_all(client, group, JobQuery(*tp, offset, END, spans_max=0)))
    can_keep = all(answer.finished is not None for answer in after)
    repeats = sum(answer.finished or 0 for answer in after)
    if not can_keep:
        unfinished = sum(jobs for answer in after for _, _, jobs in answer.counts)
        repeats = max(list_offsets(client, {tp: LATEST})[tp] - offset - unfinished, 0)
    last_passed = JobQuery(*tp, max(offset - 1, 0), offset, frozenset([JobState.WAITING]))
    enters_backlog = any(answer.spans for answer in ask_all(client, group, last_passed))
    return Move(repeats, states.total(), states, enters_backlog, can_keep)


def _estimated_moves(client: Client, group: str, offsets: Mapping[TopicPartition, int]) -> dict[TopicPartition, Move]:
    positions = share_groups.positions(client, group)
    ends = list_offsets(client, dict.fromkeys(offsets, LATEST))
    return {tp: _estimated_move(positions[tp], offset, ends[tp]) if tp in positions else Move(0, 0) for tp, offset in offsets.items()}


def _estimated_move(position: share_groups.Position, offset: int, end: int) -> Move:
    span = end - position.offset
    finished_in_span = span - (position.lag or 0)
    repeats = min(max(position.offset - offset, 0) + finished_in_span, end - offset)
    passes = min(offset - position.offset, span if position.lag is None else position.lag)
    return Move(max(repeats, 0), max(passes, 0), enters_backlog=passes > 0)
