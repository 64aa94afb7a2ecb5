"""A query that compares whole rows is warned that offsets and times take part, and no other query is."""

import re

import pytest

from chronik._sql.errors import SqlWarning
from chronik._sql.pitfalls import WHOLE_ROWS
from chronik._sql.relation import as_result
from tests.support.memory_source import MemorySource

TEA = {"id": 1, "item": "tea", "tags": ["a"]}
JAM = {"id": 2, "item": "jam", "tags": ["b"]}


@pytest.fixture(scope="module")
def shop():
    source = MemorySource()
    source.produce("sent", TEA, JAM, JAM, key=b"a")
    source.produce("billed", TEA, key=b"a")
    return source


@pytest.mark.parametrize(
    "query",
    [
        "select distinct * from sent",
        "select distinct s.* from sent s where _timestamp > '2000-01-01' order by _offset",
        "select distinct * exclude (_offset) from sent",
        "select count(*) from (select distinct columns(*) from sent)",
        "from billed except from sent",
        "from billed except all (from sent order by id limit 2)",
        "with s as (from sent) from s intersect all from billed",
        "from latest(sent) intersect from latest(billed)",
        "from sent union from billed",
        "from sent union by name from billed",
        "from sent natural join billed",
        "from sent natural anti join billed",
        "select *, count(*) from sent group by all",
        "select sent, count(*) from sent group by sent",
        "pivot sent on item using count(*)",
        "pivot (from sent where id > 0) on item",
        "from sent pivot (count(*) for item in ('tea', 'jam'))",
        "create temp table once as select distinct * from sent; from once",
    ],
)
def test_a_query_over_whole_rows_gets_a_warning(shop, query):
    shop.rows(query)
    assert shop.warnings == [WHOLE_ROWS]


@pytest.mark.parametrize(
    "query",
    [
        "from sent order by all",
        "from sent union all from billed",
        "from sent union all by name from billed",
        "select distinct id, item from sent",
        "select distinct _partition, _offset, _timestamp from sent",
        "select distinct now() as _timestamp, id from sent",
        "select distinct on (id) * from sent",
        "select distinct * exclude (_offset, _timestamp) from sent",
        "select distinct * from (select id from sent)",
        "select distinct columns('^i') from sent",
        "select distinct id from latest(sent)",
        "select count(distinct columns(*)) from sent",
        "select id from sent except select id from billed",
        "from sent where id in (select id from sent except select id from billed)",
        "from sent where id is distinct from 1",
        "from sent s where not exists (from billed b where b.id = s.id and b.tags = s.tags)",
        "from sent s, unnest(s.tags)",
        "from sent s, lateral (select count(*) from billed b where b.id = s.id)",
        "from sent join billed using (id)",
        "from sent join billed using (_partition, _offset)",
        "from sent s asof join billed b on s._timestamp >= b._timestamp",
        "from sent natural join (select id from billed)",
        "from sent join latest(billed) using (_key)",
        "from sent qualify row_number() over (partition by id) = 1",
        "select item, count(*) from sent group by all",
        "select _timestamp::date, max(_offset) from sent group by all",
        "select max(columns(*)) from sent",
        "summarize sent",
        "describe sent",
        "unpivot sent on id",
        "pivot sent on item using count(*) group by id",
        "pivot (select id, item from latest(sent)) on item",
        "pivot (select * exclude (_offset, _timestamp) from latest(sent)) on item",
        "from sent join (pivot (select id, item from billed) on item) using (id)",
        "create temp table items as pivot (select id, item from sent) on item; from sent",
        "from sent pivot (count(*) for item in ('tea') group by id)",
    ],
)
def test_another_query_gets_none(shop, query):
    shop.rows(query)
    assert shop.warnings == []


def test_the_remedy_of_the_warning_matches_equal_values(shop):
    remedy = re.search(r"\(select .*\)", WHOLE_ROWS)[0].replace("TOPIC", "sent")
    assert (len(shop.rows(f"select distinct * from {remedy}")), shop.warnings) == (2, [])


@pytest.mark.parametrize("compare", [lambda one: one.distinct(), lambda one: one.except_(one), lambda one: one.intersect(one)])
@pytest.mark.filterwarnings("error")
def test_the_methods_of_a_result_warn_too(shop, compare):
    engine = shop.engine()
    compare(as_result(engine.connection, engine.sql("select id, _offset from sent"), (), ()))
    with pytest.warns(SqlWarning, match="whole rows") as caught:
        compare(as_result(engine.connection, engine.sql("from sent"), (), ()))
    assert [one.filename for one in caught] == [__file__]
