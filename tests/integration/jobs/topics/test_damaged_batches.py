"""A batch whose compressed stream a producer has cut short hides no other record, and ends no command in a traceback."""

import pytest
from kafka import KafkaProducer
from kafka.record import default_records

import chronik
from cli.ctl.command import Exit
from tests.integration.jobs.topics.support import PATIENCE_S, values
from tests.integration.support.commands import ctl

orders = chronik.Topic("orders", str)
DAMAGE = "the batch with the offset 1 of partition 0 cannot be read: gzip stream is truncated"


def write_damaged(kafka, topic):
    encode = default_records.gzip_encode
    producer = KafkaProducer(**kafka.kafka_python_config(), compression_type="gzip")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(default_records, "gzip_encode", lambda data, *_, **__: encode(data)[:-12])
        producer.send(topic, b"order " * 50, partition=0).get(PATIENCE_S)
    producer.close()


@pytest.fixture
def shop(kafka):
    kafka.create_topic("orders", partitions=1)
    orders.send("before")
    write_damaged(kafka, "orders")
    orders.send("after")
    return kafka


@pytest.mark.parametrize("flags", ["", "--last 2", "--group readers"])
def test_consume_prints_the_others_and_fails(shop, flags):
    output = ctl(shop, f"consume orders {flags}", code=Exit.FAILED)
    assert "before" in output and "after\n" in output
    assert output.count(DAMAGE) == 1 and "lacks 1 damaged record of topic orders" in output


@pytest.mark.parametrize("flags", ["", "--group readers"])
def test_consume_that_ends_before_it_succeeds(shop, flags):
    assert ctl(shop, f"consume orders --count 1 {flags}") == "before\n"


def test_read_stops_at_it_or_skips_it(shop, caplog):
    seen = []
    with pytest.raises(chronik.InvalidValueError, match=f"{DAMAGE}.*skip_invalid"):
        seen.extend(record.value for record in orders.read())
    assert seen == ["before"]
    assert values(orders, skip_invalid=True) == ["before", "after"]
    assert DAMAGE in caplog.text


async def test_its_dead_letter_hides_no_other(shop):
    @orders.handler(group="bill", attempts=1)
    async def bill(value):
        raise KeyError("sku")

    async with chronik.running(bill):
        await shop.async_wait_for(lambda: len(shop.records("dlq.bill")) == 3 and not shop.lag("bill"), PATIENCE_S)
    assert "KeyError" in ctl(shop, "jobs bill")
    listed = ctl(shop, "jobs bill --dead")
    assert listed.count("KeyError") == 2 and all(f"orders:0:{offset}" in listed for offset in range(3))
    assert "orders:0:1" in ctl(shop, "jobs bill orders:0:1")
    resent = ctl(shop, "jobs bill resend --dead --yes", code=Exit.FAILED)
    assert "resent 2 jobs" in resent and "damaged" in resent
    assert values(orders, skip_invalid=True) == ["before", "after"] * 2
    assert "discarded 1 job" in ctl(shop, "jobs bill discard --dead --yes")
