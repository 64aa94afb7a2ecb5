"""Acknowledgements with a reason for the dead letter, or with a delay of their own."""

from random import Random

import pytest

from broker.partition.runs import Run
from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.base.reasons import ENTRY_BYTES, ReasonCache
from chronik._jobs.dead_letters import MESSAGE_HEADER
from chronik._kafka.errors import ErrorCode
from chronik._kafka.sharing import DELAY_MS_MAX, REASON_BYTES_MAX, Verdict, shortened
from tests.unit.shares.bench import Bench

LETTERS = {"errors.deadletterqueue.topic.name": "dlq.g", "errors.deadletterqueue.copy.record.enable": "true", "share.delivery.count.limit": 2}
STANDARD = "Offset rejected by client."


def messages(bench):
    bench.wait(3000)
    return [dict(letter.headers)[MESSAGE_HEADER].decode() for letter in bench.records("dlq.g")]


def test_a_reason_becomes_the_message_of_its_own_letters():
    bench = Bench(LETTERS)
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    bench.produce(5)
    member = bench.join()
    member.fetch()
    rejections = (0, 1, Verdict.REJECT, {"reason": "Traceback\n  é"}), (2, 2, Verdict.REJECT)
    assert member.fetch(*rejections, (3, 4, Verdict.RELEASE, {"reason": "first"})) == {3: 2}
    assert not member.acknowledge((3, 3, Verdict.RELEASE, {"reason": "last"}))
    assert member.fetch() == {4: 2}
    assert not member.acknowledge((4, 4, Verdict.RELEASE))
    assert messages(bench) == ["Traceback\n  é", "Traceback\n  é", STANDARD, "last", "Offset delivery count exceeded the threshold."]


@pytest.mark.parametrize(
    ("value_bytes", "keeps_value", "lengths"),
    [(0, True, (4000, 4096)), (4000, True, (390, 400)), (4700, True, (26, 26)), (6000, False, (4000, 4096))],
)
def test_a_reason_never_costs_a_letter_its_value(value_bytes, keeps_value, lengths):
    bench, random = Bench(LETTERS), Random(1)
    bench.create("dlq.g", {TAKES_LETTERS: "true", "max.message.bytes": "5000"})
    value = random.randbytes(value_bytes)
    bench.produce(value=value)
    member = bench.join()
    member.fetch()
    assert not member.acknowledge((0, 0, Verdict.REJECT, {"reason": random.randbytes(10_000).hex()}))
    (message,) = messages(bench)
    assert lengths[0] <= len(message) <= lengths[1]
    assert bench.records("dlq.g")[0].value == (value if keeps_value else None)


def test_a_new_leader_writes_the_first_line_of_the_reason():
    bench = Bench(LETTERS)
    bench.produce()
    member = bench.join()
    member.fetch()
    assert not member.acknowledge((0, 0, Verdict.REJECT, {"reason": "KeyError: sku\n\nTraceback"}))
    bench.restart()
    bench.create("dlq.g", {TAKES_LETTERS: "true"})
    assert messages(bench) == ["KeyError: sku"]


def test_a_delay_replaces_the_backoff_and_outlasts_the_leader():
    bench = Bench({"share.redelivery.backoff.ms": 3000, "share.redelivery.backoff.max.ms": 3000})
    bench.produce(3)
    member = bench.join()
    member.fetch()
    assert member.acknowledge((0, 0, Verdict.RELEASE, {"delay_ms": DELAY_MS_MAX + 1})) == ErrorCode.INVALID_REQUEST
    assert member.fetch((0, 0, Verdict.RELEASE, {"delay_ms": 20_000}), (1, 1, Verdict.RELEASE), (2, 2, Verdict.RELEASE, {"delay_ms": 0})) == {2: 2}
    assert member.fetch((2, 2, Verdict.ACCEPT), max_wait_ms=4000) == {1: 2}
    assert not member.acknowledge((1, 1, Verdict.ACCEPT))
    bench.restart()
    member = bench.join()
    assert not member.fetch(max_wait_ms=5000)
    assert member.fetch(max_wait_ms=20_000) == {0: 2}


def test_a_long_reason_keeps_both_ends_and_whole_characters():
    text = shortened("begin\ud800" + "€" * 5000 + "end")
    assert text.startswith("begin\\ud800€") and text.endswith("€end") and "[...]" in text
    assert len(text.encode()) <= REASON_BYTES_MAX and shortened(text) == text


def test_the_oldest_reasons_make_room():
    reasons = ReasonCache(2 * (ENTRY_BYTES + 1))
    reasons.add("stuck", range(2), b"a")
    reasons.add("other", range(1), b"b")
    assert reasons.find("stuck", [Run(0, 2)]) == {1: b"a"}
    reasons.remove("other", range(1))
    reasons.add("other", range(1, 2), b"c")
    assert (reasons.find("stuck", [Run(0, 2)]), reasons.find("other", [Run(0, 2)])) == ({1: b"a"}, {1: b"c"})


def test_a_postponed_record_uses_up_no_delivery():
    bench = Bench(LETTERS)
    bench.produce()
    member = bench.join()
    assert member.fetch() == {0: 1}
    for _ in range(5):
        assert not member.acknowledge((0, 0, Verdict.RELEASE, {"delay_ms": 1000, "is_postponed": True}))
        assert member.fetch() == {}
        bench.wait(1500)
        assert member.fetch() == {0: 1}
