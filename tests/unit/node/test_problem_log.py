"""Each problem is logged twice: when it begins and when it ends."""

from __future__ import annotations

import logging
from types import SimpleNamespace

import pytest

from broker.node.health.error_watch import ErrorWatch
from broker.node.health.problem_log import ProblemLog
from broker.node.health.problems import Problem

FULL = Problem("disk_full", "unhealthy", "the disk is full: records are refused until 97 MiB are free", "make room", 1)
LEADERLESS = Problem("leaderless_partitions", "degraded", "1 of 2 partitions has no leader", "start node 2")


def test_a_full_disk_is_logged_at_once_and_when_it_is_over(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    log = ProblemLog(1)
    for now_ms in (0, 500, 1_000):
        log.note(now_ms, [FULL, Problem("disk_full", "degraded", "node 2: the disk is full", "make room", 2)])
    assert caplog.messages == ["the disk is full: records are refused until 97 MiB are free; make room"]
    log.note(1_500, [])
    assert caplog.messages[1:] == ["healthy again: disk full"]


def test_elections_are_not_logged_as_problems_unless_they_last(caplog: pytest.LogCaptureFixture) -> None:
    log = ProblemLog(1)
    for now_ms in (0, 1_000, 1_500):
        log.note(now_ms, [LEADERLESS])
    log.note(1_900, [])
    log.note(2_500, [LEADERLESS])
    assert caplog.messages == []
    log.note(4_500, [LEADERLESS])
    assert caplog.messages == ["1 of 2 partitions has no leader; start node 2"]


def test_a_problem_that_became_worse_is_not_over(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    log = ProblemLog(1)
    at_risk = Problem("quorum_at_risk", "degraded", "2 of 3 voters respond", "start node 3")
    lost = Problem("no_leader", "unhealthy", "quorum not reached: got 1/3, need 2", "start nodes 2, 3")
    for now_ms, problems in ((0, [at_risk]), (3_000, [at_risk]), (4_000, [lost]), (7_000, [lost]), (8_000, [])):
        log.note(now_ms, problems)
    assert caplog.messages == [
        "2 of 3 voters respond; start node 3",
        "quorum not reached: got 1/3, need 2; start nodes 2, 3",
        "healthy again: no leader",
    ]


def test_outages_that_are_over_leave_no_repeated_errors():
    reports = []
    watch, logger = ErrorWatch(SimpleNamespace(report=lambda *report: reports.append(report))), logging.getLogger("chronik_server")
    logger.addHandler(watch)
    try:
        problems = ProblemLog(1)
        for start_ms in (0, 40_000):
            for now_ms in (start_ms, start_ms + 5_000):
                problems.note(now_ms, [Problem("no_leader", "unhealthy", "quorum not reached", "start nodes", None)])
            problems.note(start_ms + 6_000, [])
        assert reports == []
        logger.error("other work has failed")
        assert len(reports) == 1
    finally:
        logger.removeHandler(watch)
