"""`Record.id` identifies a value: its copies share it, and no other value has it."""

import asyncio
import os
from uuid import UUID

import httpx
import pytest

import chronik
from chronik._jobs.client import letters
from chronik._jobs.client.unfinished import Selection
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.records.reader import Record
from chronik._topics import ids
from tests.integration.jobs.topics.support import PATIENCE_S, Order, client_of
from tests.integration.support import jobs
from tests.support.processes import ProcessCluster

orders = chronik.Topic("orders", Order)
FOREIGN = '{"number": 1}'


def ids_in(topic):
    return [record.id for record in topic.read()]


def resend_letters(kafka, group):
    with client_of(kafka) as client:
        return letters.resend(client, group, letters.LetterList(client, group, Selection()).targets()).count


def test_each_value_has_its_own_id_which_is_not_among_its_headers(kafka):
    async def send():
        await orders.asend(Order(1))
        await orders.asend_many([Order(1)] * 3)

    orders.send(Order(1))
    orders.send_many([Order(1)] * 6000)
    asyncio.run(send())
    records = list(orders.read())
    assert len({UUID(record.id) for record in records}) == len(records) == 6005
    assert not any(record.headers for record in records)
    assert ids_in(orders) == [record.id for record in records]


def test_a_sender_chooses_the_id(kafka):
    for chosen in ("order é/7", 0, UUID(int=1)):
        orders.send(Order(1), id=chosen)
    orders.send_many([Order(2), Order(3)], id=lambda order: order.number)
    asyncio.run(orders.asend(Order(1), id="a"))
    asyncio.run(orders.asend_many([Order(4)], id=lambda order: order.number))
    assert ids_in(orders) == ["order é/7", "0", str(UUID(int=1)), "2", "3", "a", "4"]


@pytest.mark.parametrize("chosen", ["", "x" * 256, "a\0", "a\n", "\udcff", b"a", 1.5, True])
def test_a_bad_id_is_refused(kafka, chosen):
    with pytest.raises((TypeError, ValueError), match=r"an id"):
        orders.send(Order(1), id=chosen)


def test_many_values_cannot_share_an_id(kafka):
    with pytest.raises(TypeError, match="each value needs its own id"):
        orders.send_many([Order(1), Order(2)], id="one")


def test_headers_that_are_passed_on_get_a_new_id(kafka):
    orders.send(Order(1), id="first")
    orders.send(Order(2), headers={"chronik.id": "first"})
    assert ids_in(orders).count("first") == 1


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_child_of_a_fork_makes_other_ids_also_if_the_clock_stands():
    ids.new_id(1000)
    reading, writing = os.pipe()
    child = os.fork()
    if not child:
        os.write(writing, ids.new_id(1000))
        os._exit(0)
    os.waitpid(child, 0)
    os.close(writing)
    with open(reading, "rb") as pipe:
        assert len({pipe.read(), ids.new_id(1000), ids.new_id(1000)}) == 3


def test_the_header_of_another_producer_becomes_a_safe_text(kafka):
    for content in ("theirs", b"\xff", b"a\0", "x" * 1000, "", None):
        kafka.produce("orders", FOREIGN, headers={"chronik.id": content})
    first, *others = ids_in(orders)
    assert first == "theirs"
    assert len(set(map(UUID, others))) == 5


def test_a_topic_that_is_created_again_gives_the_same_offset_another_id(kafka):
    kafka.produce("orders", FOREIGN, timestamp=1000)
    before = ids_in(orders)
    kafka.delete_topic("orders")
    kafka.produce("orders", FOREIGN, timestamp=2000)
    assert len({*before, *ids_in(orders)}) == 2


@pytest.mark.parametrize("copies", ["true", "false"])
def test_retries_and_resent_letters_keep_the_id(kafka, copies):
    seen = []

    @orders.handler(group="billing", attempts=2, backoff=0)
    def bill(order, record):
        seen.append(record.id)
        raise RuntimeError("not yet")

    kafka.run()
    kafka.configure_group("billing", {"errors.deadletterqueue.copy.record.enable": copies})
    orders.send(Order(1))
    kafka.produce("orders", FOREIGN)
    own, foreign = ids_in(orders)
    for _ in range(2):
        kafka.run(check=False)
        assert resend_letters(kafka, "billing") == 2
    assert sorted(seen) == sorted([own, foreign] * 4)


@pytest.mark.slow
def test_the_console_resends_a_record_with_its_id_and_edits_it_without(tmp_path):
    with ProcessCluster(tmp_path, 1, jobs.ENVIRONMENT) as cluster, jobs.client_of(cluster) as client, Producer(client) as producer:
        texts = chronik.Topic("texts", str, url=f"chronik://{cluster.bootstrap}")
        texts.send("own")
        producer.write("texts", [Record(0, 1000, None, b"foreign")])
        before = ids_in(texts)
        url = f"http://127.0.0.1:{cluster.nodes[1].admin}/console/api"
        with httpx.Client(base_url=url, headers={"Chronik-Console": "1"}, timeout=PATIENCE_S, trust_env=False) as http:
            for offset in range(2):
                place = {"topic": "texts", "partition": 0, "offset": offset}
                http.post("/record/resend", json=place).raise_for_status()
                assert http.get("/record", params=place).raise_for_status().json()["headers_json"] == "[]"
        assert ids_in(texts) == before * 2
