"""Settles the jobs of the calls that end with their process. It works on any thread, also while the event loop is blocked."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any

from chronik._kafka.sharing import Verdict
from chronik._topics.calls import CallState
from chronik._topics.failures import decide
from chronik._topics.processes.rules import EXIT_S, HOOKS_S
from chronik._topics.worker import Worker

GONE_S = EXIT_S + HOOKS_S + 1
"""The jobs are due again when the process and its children have ended, so that no retry overlaps a call."""


def give_last_verdicts(workers: Sequence[Worker], blocking: asyncio.Task[Any] | None = None) -> None:
    """Fail the calls that have passed their timeout, and the one of the task `blocking`. The others lose no attempt. Exit within `EXIT_S`."""
    busy = [(worker, worker.consumer) for worker in workers if worker.consumer is not None and worker.timeouts.unfinished()]
    for worker, consumer in busy:
        for call in worker.timeouts.unfinished():
            if not call.job.verdict.keeps_lock:  # the end of the drain has given it back
                continue
            if call.state is CallState.RUNNING and call is not worker.timeouts.call_of(blocking):
                consumer.settle(call.job, Verdict.RELEASE, delay_ms=round(1000 * GONE_S), counts=False)
                continue
            decision = decide(worker.handler, call.job, worker.timeouts.error_of(call))
            worker.settle(consumer, call.job, decision._replace(wait_s=max(decision.wait_s, GONE_S)))
    for _, consumer in busy:
        consumer.close()
