"""The status of a queue in the console."""

import pytest

from gateway.console.routes.groups import BEHIND_MS, fails_now, queue_status

pytestmark = pytest.mark.area("jobs")


@pytest.mark.parametrize(
    ("status", "lag_ms", "open_letters", "shown"),
    [
        ("ok", None, 0, "ok"),
        ("ok", BEHIND_MS - 1, 0, "ok"),
        ("ok", BEHIND_MS, 0, "behind"),
        ("ok", BEHIND_MS, 1, "failing"),
        ("warning", BEHIND_MS, 0, "warning"),
        ("warning", 0, 1, "failing"),
        ("paused", BEHIND_MS, 1, "paused"),
        ("stopped", BEHIND_MS, 1, "stopped"),
    ],
)
def test_old_jobs_and_open_letters_show(status, lag_ms, open_letters, shown):
    assert queue_status(status, lag_ms, open_letters) == shown


@pytest.mark.parametrize(("status", "lag_ms", "shown"), [("ok", 0, "retrying"), ("ok", BEHIND_MS, "behind"), ("failing", 0, "failing")])
def test_a_retry_shows_unless_something_worse_does(status, lag_ms, shown):
    assert queue_status(status, lag_ms, retrying=1) == shown


def is_failing(has_only_failures=False, failing_topics=(), failing_tasks=(), **counts):
    watched = {"activity": {"has_only_failures": has_only_failures}, "failing_topics": failing_topics, "failing_tasks": failing_tasks}
    return fails_now(watched, {"dying": 0, "retrying": 0, "recent_done": 0, "recent_failed": 0} | counts)


@pytest.mark.parametrize(
    "queue",
    [
        pytest.param({}, id="idle"),
        pytest.param({"recent_done": 6000, "recent_failed": 60, "retrying": 30}, id="one percent"),
        pytest.param({"recent_done": 1, "recent_failed": 1}, id="the retry has succeeded"),
        pytest.param({"has_only_failures": True}, id="the last job failed long ago"),
    ],
)
def test_routine_retries_are_no_alarm(queue):
    assert not is_failing(**queue)


@pytest.mark.parametrize(
    "queue",
    [
        pytest.param({"recent_done": 6000, "recent_failed": 3, "has_only_failures": True}, id="a bad deployment"),
        pytest.param({"recent_done": 900, "recent_failed": 100}, id="a tenth"),
        pytest.param({"retrying": 1}, id="a long backoff"),
        pytest.param({"recent_done": 6000, "dying": 1}, id="given up"),
        pytest.param({"recent_done": 6000, "retrying": 1, "failing_topics": ["mails"]}, id="one topic"),
        pytest.param({"recent_done": 6000, "recent_failed": 5, "failing_tasks": [{"task": "mail"}]}, id="one task"),
    ],
)
def test_other_failures_are_an_alarm(queue):
    assert is_failing(**queue)
