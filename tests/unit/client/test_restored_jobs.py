"""A record arrives at an offset that the member already holds."""

import pytest

from chronik._kafka.client.sharing.holdings import Holdings, Job, TopicIdPartition
from chronik._kafka.records.reader import Record

pytestmark = pytest.mark.area("backup")

SOURCE = TopicIdPartition("jobs", bytes(16), 0)


def job(value, leader_epoch):
    return Job(SOURCE, Record(7, 1_000, None, value), 1, 0.0, leader_epoch=leader_epoch)


def holding(running):
    holdings = Holdings()
    holdings.prefetch = 2
    holdings.subscribe(frozenset({"jobs"}), 0.0)
    holdings.add(running, 0.0)
    assert holdings.take() is running
    return holdings


def test_a_new_record_at_the_offset_of_a_running_job_is_a_new_job():
    running, new = job(b"forgotten", 3), job(b"new", 9)
    holdings = holding(running)
    holdings.add(new, 1.0)
    assert running.is_lost
    assert holdings.take() is new


def test_the_same_record_from_a_later_leader_is_the_running_job():
    running = job(b"same", 3)
    holdings = holding(running)
    holdings.add(job(b"same", 9), 1.0)
    assert not running.is_lost
    assert holdings.take() is None
