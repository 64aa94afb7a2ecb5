"""Dead-letter topics (KIP-1191)."""

from random import Random
from zlib import crc32

import pytest

from broker.settings.share_groups import TAKES_LETTERS
from broker.shares.dead_letters.writer import AUTO_CREATE
from chronik._kafka.sharing import Verdict
from tests.unit.shares.bench import Bench

NAME, COPY = "errors.deadletterqueue.topic.name", "errors.deadletterqueue.copy.record.enable"


def reject(bench, last):
    member = bench.join()
    member.fetch()
    assert not member.acknowledge((0, last, Verdict.REJECT))
    bench.wait(3000)


def test_letters_say_where_and_why():
    bench = Bench({NAME: "dlq.g", "share.delivery.count.limit": 2}, broker={AUTO_CREATE: "true", "log.cleanup.policy": "compact"})
    bench.produce(2)
    member = bench.join()
    member.fetch()
    member.fetch((0, 1, Verdict.REJECT, Verdict.RELEASE))
    assert not member.fetch((1, 1, Verdict.RELEASE), max_wait_ms=3000)
    first, second = bench.records("dlq.g")
    facts = {"topic": b"jobs", "partition": b"0", "offset": b"0", "group": b"g", "delivery.count": b"1", "message": b"Offset rejected by client."}
    facts["chronik.checksum"] = b"%08x" % crc32(b"kv")
    assert (first.key, first.value, dict(first.headers)) == (None, None, {f"__dlq.errors.{name}": value for name, value in facts.items()})
    assert dict(second.headers)["__dlq.errors.delivery.count"] == b"2"
    assert bench.positions() == [(2, 0)]


def test_records_wait_for_their_topic_through_a_crash_and_fit_into_it():
    bench = Bench({NAME: "dlq.g", COPY: "true"})
    bench.produce(10, {0: [("trace", b"7")]}, codec=4)
    bench.produce(value=b"x" * 2000)
    bench.produce(value=Random(1).randbytes(2000))
    reject(bench, 11)
    bench.restart()
    bench.create("dlq.g", {TAKES_LETTERS: "true", "max.message.bytes": "1000"})
    bench.wait(5000)
    letters = bench.records("dlq.g")
    assert [one.value for one in letters] == [b"v"] * 10 + [b"x" * 2000, None] and ("trace", b"7") in letters[0].headers
    assert bench.positions() == [(12, 0)] and bench.process.node.base.troubles.counts()["dead_letter_without_value"] == 1


@pytest.mark.parametrize(("name", "configs", "text"), [("other", {TAKES_LETTERS: "true"}, "does not begin with"), ("dlq.g", {}, TAKES_LETTERS)])
def test_a_topic_needs_prefix_and_consent(name, configs, text, caplog):
    bench = Bench({NAME: name})
    bench.create(name, configs)
    bench.produce()
    reject(bench, 0)
    assert not bench.records(name) and text in caplog.text and bench.positions() == [(0, 1)]
    bench.configure({NAME: ""})
    bench.wait(2000)
    assert bench.positions() == [(1, 0)]


def test_health_shows_letters_that_wait():
    bench = Bench({NAME: "dlq.g"})
    bench.create("dlq.g", {})
    bench.produce()
    reject(bench, 0)
    node = bench.process.node

    def is_shown():
        node.base.troubles.tick(node.base.clock.now_ms())
        return any(one.code == "queue_blocked" and TAKES_LETTERS in one.reason for one in node.health.own_problems())

    bench.until(is_shown)
    bench.configure({NAME: ""})
    bench.until(lambda: not is_shown())
