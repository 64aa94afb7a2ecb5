"""A row of the outbox has the same id each time that it is sent, also if plain SQL has inserted it."""

import pytest

import chronik

pytestmark = pytest.mark.slow
texts = chronik.Topic("texts", str)


def test_a_row_that_comes_back_keeps_its_id_and_a_new_row_with_its_number_gets_another(kafka, any_shop):
    overriding = "" if any_shop.url.startswith("sqlite") else "overriding system value"

    def bring_back():
        any_shop.execute(f"insert into chronik_outbox {overriding} select * from saved")
        kafka.relay(any_shop.url)

    any_shop.send(texts, ["same", "same"])
    any_shop.send(texts, ["same"], id=lambda _: "chosen")
    for headers in ("null", "null", """'{"source": "sql"}'""", """'{"chronik.id": "theirs"}'"""):
        any_shop.execute(f"insert into chronik_outbox (topic, value, headers) values ('texts', 'same', {headers})")
    any_shop.execute("create table saved as select * from chronik_outbox")
    kafka.relay(any_shop.url)
    first = [record.id for record in texts.read()]
    assert (len(set(first)), first[2], first[6]) == (7, "chosen", "theirs")
    bring_back()
    assert [record.id for record in texts.read()] == first * 2
    any_shop.execute("delete from saved where headers is not null")
    any_shop.execute("update saved set created = (select min(created) from saved) - " + ("interval '1 s'" if overriding else "1"))
    bring_back()
    assert len({record.id for record in texts.read()}) == 9
