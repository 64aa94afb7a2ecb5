"""A job that is accepted with a failure is counted by its exception, or becomes a dead letter, also if the report comes after the job's end."""

from collections import Counter
from random import Random

import pytest

from broker.partition.share_failures import Failures
from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.state.failure_tally import KEPT_MS, KINDS_MAX, OTHERS, FailureTally
from chronik._jobs.client.task_reasons import task_reason
from chronik._jobs.dead_letters import origin_of, reason_of
from chronik._jobs.queries import LABEL_CHARACTERS, exception_of, is_named, letter_exception
from chronik._jobs.settings import KEEPS_FAILED, KEY_ORDER
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import Verdict
from tests.support.examples import examples
from tests.unit.shares.bench import Bench
from tests.unit.shares.test_notes import LETTERS
from tests.unit.shares.test_touching import answers

KINDS = ("KeyError in pay", "KeyError in mail", "OSError in pay")


def failure(offset, kind, is_late=False):
    return offset, offset, Verdict.ACCEPT, {"reason": f"{kind}: {offset}\n\nTraceback", "is_late": is_late}


def failed(bench):
    (answer,) = answers(bench, spans_max=0, failed=True)
    return {one.exception: one for one in answer.failed}


@pytest.mark.parametrize("seed", range(examples(10)))
def test_each_failure_is_counted_or_kept_once(seed):
    random = Random(seed)
    bench = Bench(LETTERS | {KEY_ORDER: str(seed % 2 == 1).lower()})
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    member = bench.join()
    held, accepted, reported = [], [], []
    counted, last, kept, keeps = Counter(), {}, {}, False

    def note(offset, kind):
        if keeps:
            kept[offset] = f"{kind}: {offset}\n\nTraceback"
        else:
            counted[kind] += 1
            last[kind] = f"{kind}: {offset}\n\nTraceback"

    for number in range(60):
        step, kind = random.choice(("send", "send", "accept", "fail", "fail late", "fail late", "repeat", "option")), random.choice(KINDS)
        if step == "send":
            bench.produce(key=b"%d" % number)
            held += member.fetch(max_wait_ms=2000)
        elif step == "accept" and held:
            accepted.append(held.pop(random.randrange(len(held))))
            assert not member.acknowledge((accepted[-1], accepted[-1], Verdict.ACCEPT))
        elif step == "fail" and held:
            offset = held.pop(random.randrange(len(held)))
            assert not member.acknowledge(failure(offset, kind))
            note(offset, kind)
        elif step == "fail late" and (source := random.choice((held, accepted))):
            reported.append(source.pop(random.randrange(len(source))))
            assert not member.acknowledge(failure(reported[-1], kind, is_late=True))
            note(reported[-1], kind)
        elif step == "repeat" and reported:
            assert not member.acknowledge(failure(random.choice(reported), kind, is_late=True))
        elif step == "option":
            keeps = not keeps
            bench.configure({KEEPS_FAILED: str(keeps).lower()})

    assert {kind: (one.jobs, one.reason) for kind, one in failed(bench).items()} == {kind: (counted[kind], last[kind]) for kind in counted}
    bench.wait(3000)
    assert sorted((origin_of(letter).offset, reason_of(letter)) for letter in bench.records("dlq.g")) == sorted(kept.items())
    bench.restart()
    assert {kind: one.jobs for kind, one in failed(bench).items()} == counted
    jobs = bench.jobs()
    assert (jobs.done, jobs.failed, jobs.dead, jobs.unfinished) == (len(accepted), counted.total() + len(kept), len(kept), len(held))


def test_a_late_failure_leaves_a_job_alone_that_another_member_has():
    bench = Bench({KEEPS_FAILED: "true"})
    bench.produce(2)
    late, other = bench.join("late"), bench.join("other")
    assert other.fetch(max_records=1) and late.fetch()
    assert not late.acknowledge(failure(0, "KeyError", is_late=True), failure(9, "KeyError", is_late=True))
    assert (bench.jobs().locked, bench.jobs().failed) == (2, 0)
    assert late.acknowledge((1, 1, Verdict.RELEASE, {"reason": "KeyError", "is_late": True})) == ErrorCode.INVALID_REQUEST


def test_the_kinds_of_failures_are_limited_and_forgotten_after_a_day():
    tally = FailureTally(Failures())
    for number in range(KINDS_MAX + 5):
        tally.add_ended(f"Error{number}: no", range(number, number + 1), 1000)
    tally.add_ended("Error0: no", range(500, 502), KEPT_MS)
    assert tally.attempts(KEPT_MS) == {f"Error{number}": 1 for number in range(KINDS_MAX)} | {"Error0": 3, OTHERS: 5}
    tally.add_ended("Error1: again", range(600, 601), KEPT_MS + 1000)
    assert [(one.exception, one.jobs, one.offset) for one in tally.ended(KEPT_MS + 1000)] == [("Error0", 3, 501), ("Error1", 1, 600)]


@pytest.mark.parametrize(
    ("headline", "name"),
    [
        ("KeyError: 'email'", "KeyError"),
        ("KeyError in shop.pay: 'email'", "KeyError in shop.pay"),
        ("chronik.Reject", "chronik.Reject"),
        ("chronik.Reject: no such address", "chronik.Reject: no such address"),
        ("chronik.Reject: order 17 of ada@example.com has no 'sku': {…}", "chronik.Reject: order * of * has no *"),
        ("celery.exceptions.Reject in shop.pay: unpaid", "celery.exceptions.Reject in shop.pay: unpaid"),
        ("ValueError in shop.Reject: unpaid", "ValueError in shop.Reject"),
    ],
)
def test_failures_are_grouped_by_type_and_task_and_rejections_by_their_reason(headline, name):
    assert exception_of(headline) == exception_of(name) == letter_exception(headline) == name
    assert is_named(name, name) and is_named(name.partition(":")[0].partition(" ")[0], name)
    assert not is_named(name[:5], name)


def test_a_long_name_is_the_same_in_an_index_of_letters():
    label = "0" * LABEL_CHARACTERS
    for length in range(100, 130):
        name = letter_exception(f"chronik.Reject: {'x' * length} and more")
        assert exception_of(label + name) == label + name
    first, second = (task_reason("tasks:" * 30 + ending, KeyError("a: b")) for ending in ("pay", "mail"))
    assert exception_of(first) == letter_exception(first) != letter_exception(second)
