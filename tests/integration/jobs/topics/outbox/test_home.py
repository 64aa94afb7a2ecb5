"""An outbox knows its cluster. It follows one that is made anew, and refuses one at another address."""

import json
from contextlib import ExitStack

import pytest

import chronik
from chronik._topics.outbox.home import ROW_NAME, Home
from chronik.testing import Cluster
from tests.integration.jobs.topics.outbox.support import Shop, outbox, relaying
from tests.integration.jobs.topics.outbox.test_rounds import Stepper
from tests.integration.jobs.topics.support import values, wait_for_text
from tests.support.conditions import WAIT_S

pytestmark = pytest.mark.slow
texts = chronik.Topic("texts", str)


def move_home(shop, servers):
    home = json.dumps({"cluster_id": "another", "servers": servers})
    shop.execute(f"update chronik_outbox_plan set plan = '{home}' where topic = '{ROW_NAME}'")


def test_a_relay_of_another_cluster_takes_no_row_until_the_outbox_is_adopted(kafka, any_shop, tmp_path):
    any_shop.send(texts, ["first"], key="a")
    with relaying(kafka, tmp_path, any_shop.url) as relay:
        kafka.wait_for(lambda: any_shop.count() == 0, WAIT_S)
        relay.terminate()
        assert relay.wait(WAIT_S) == 0
    with relaying(kafka, tmp_path, any_shop.url, log="running"):
        wait_for_text(kafka, tmp_path / "running", "relaying to")
        move_home(any_shop, [["production.invalid", 9092]])
        any_shop.send(texts, ["second"], key="a")
        wait_for_text(kafka, tmp_path / "running", "belongs to the cluster another at production.invalid:9092")
        assert "chronik outbox adopt" in outbox(any_shop.url, cluster=kafka.celery_url(), status=1)
        any_shop.command("adopt", status=1)  # its cluster is away
        assert values(texts) == ["first"]
        assert "now belongs" in outbox("adopt", any_shop.url, cluster=kafka.celery_url())
        kafka.wait_for(lambda: any_shop.count() == 0, WAIT_S)
    assert values(texts) == ["first", "second"]


@pytest.mark.parametrize("is_of_0_5", [False, True])
def test_a_planned_row_is_stored_in_a_cluster_that_is_made_anew(postgres, shop, tmp_path, is_of_0_5):
    """There, the relay of another service has sent a batch with the producer id and epoch of the plan. Earlier releases repeat ids."""
    billing = Shop(postgres.create_database())
    with Cluster() as former, ExitStack() as stack:
        former.create_topic("texts", 1)
        shop.send(texts, ["planned"])
        Stepper(stack, shop.url).die("produce")
    shop.execute(f"""insert into chronik_outbox_plan values ('{ROW_NAME}', '{{"cluster_id": "former", "servers": [["localhost", 1]]}}', 0, 0)""")
    if is_of_0_5:
        shop.execute("update chronik_outbox_plan set plan = plan::jsonb - 'cluster_id' where topic = 'texts'")
    with Cluster() as new:
        new.create_topic("texts", 1)
        billing.send(texts, ["billed"])
        new.relay(billing.url)
        producer = "select plan::json ->> 'producer_id', plan::json ->> 'epoch' from chronik_outbox_plan where topic = 'texts'"
        ((producer_id, _),) = billing.execute(producer)
        shop.execute(f"update chronik_outbox_plan set plan = jsonb_set(plan::jsonb, '{{producer_id}}', '{producer_id}') where topic = 'texts'")
        assert billing.execute(producer) == shop.execute(producer)
        with relaying(new, tmp_path, shop.url):
            new.wait_for(lambda: shop.count() == 0, WAIT_S)
        assert values(texts) == ["billed", "planned"]
    assert "has replaced former" in (tmp_path / "log").read_text()


def test_a_cluster_takes_the_place_of_another_only_at_its_address():
    recorded = Home("one", [("kafka-1", 9092), ("kafka-2", 9092)])
    assert recorded.shares_address_with(Home("two", [("kafka-2", 9092)]))
    for servers in ([("kafka-1", 9093)], [("staging", 9092)], [("localhost", 9092)]):
        assert not recorded.shares_address_with(Home("two", servers))


def test_a_row_with_the_reserved_name_is_set_aside(kafka, shop, tmp_path):
    shop.execute(f"insert into chronik_outbox (topic) values ('{ROW_NAME}')")
    with relaying(kafka, tmp_path, shop.url):
        kafka.wait_for(lambda: shop.count("error is not null") == 1, WAIT_S)
