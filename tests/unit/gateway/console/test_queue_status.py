"""The status of a queue in the console."""

import pytest

from gateway.console.routes.groups import BEHIND_MS, queue_status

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
