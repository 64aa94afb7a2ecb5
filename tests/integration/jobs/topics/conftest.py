"""Lets each test declare its own handlers."""

import pytest

from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.sharing import Verdict
from chronik._topics import handlers, hooks


@pytest.fixture(autouse=True)
def _own_handlers():
    yield
    handlers.declared.clear()
    hooks.lifespans.clear()
    hooks.call_hooks.clear()


@pytest.fixture
def released(monkeypatch):
    """The reason of each record that a worker of this process has released, by its offset."""
    found = {}
    settle = ShareConsumer.settle

    def settle_and_note(consumer, job, verdict, **options):
        settle(consumer, job, verdict, **options)
        if verdict == Verdict.RELEASE:
            found[job.record.offset] = job.reason

    monkeypatch.setattr(ShareConsumer, "settle", settle_and_note)
    return found
