"""The leader says when nobody waits for the verdicts on the jobs of a response."""

import pytest

from tests.unit.shares.bench import Bench
from tests.unit.shares.test_prefetching import Worker


def is_quiet(member, **fields):
    assert member.fetch(**fields)
    return member.parts[0].is_quiet


def scene(jobs, settings=None):
    bench = Bench(settings)
    bench.beat("w")
    bench.produce(jobs)
    return bench, Worker(bench, "w")


def test_only_the_response_that_empties_the_queue_is_quiet():
    _, worker = scene(3)
    assert not is_quiet(worker, max_records=2)
    assert is_quiet(worker, max_records=1)


@pytest.mark.parametrize(("jobs", "expected"), [(49, True), (50, False)])
def test_more_than_half_of_the_locks_must_be_free(jobs, expected):
    _, worker = scene(jobs, {"share.partition.max.record.locks": 100})
    assert is_quiet(worker) == expected


def test_a_job_that_holds_its_key_is_never_quiet():
    _, worker = scene(1, {"share.key.order.enable": "true"})
    assert not is_quiet(worker)


def test_kafkas_clients_do_not_get_the_field():
    bench, _ = scene(1)
    assert not is_quiet(bench.join())
