"""The limits of a query and the guards of DuckDB itself, with real processes but without a cluster."""

import socket
import threading
from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
import pytest
from msgspec import Raw, msgpack

from chronik import _extras
from chronik._kafka.records.reader import Record
from gateway.console.sql.messages import Call, Failure, Limits, Order
from gateway.console.sql.running import RUNNING_MAX, WAITING_MAX, Queries, Query
from gateway.console.sql.sources import answer_call
from gateway.node import Refused

pytestmark = [pytest.mark.area("sql"), pytest.mark.slow, pytest.mark.skipif(_extras.missing("sql", "SQL") is not None, reason="needs the extra sql")]
NO_TOPICS = SimpleNamespace(topics=list, close=None)
ENDLESS = "select count(*) from range(1e15::bigint) where hash(range) = 9"
"""DuckDB answers at once if it can prove a condition false, such as `range % 7 = 9`."""


def outcome(text, sandboxed=True, **limits):
    return Query(Order(text, "UTC", Limits(**limits), sandboxed), lambda: nullcontext(NO_TOPICS)).run()


def test_without_the_sandbox_duckdb_still_reads_and_writes_no_file_and_opens_no_connection(tmp_path):
    (tmp_path / "keys.txt").write_text("secret")
    assert "can read only topics" in outcome(f"from read_text('{tmp_path}/keys.txt')", sandboxed=False).message
    assert "exactly one SELECT" in outcome(f"select 1; copy (select 1) to '{tmp_path}/new.csv'", sandboxed=False).message
    assert [path.name for path in tmp_path.iterdir()] == ["keys.txt"]
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert isinstance(outcome(f"from read_csv('http://127.0.0.1:{server.getsockname()[1]}/a.csv')", sandboxed=False), Failure)
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_a_rare_field_is_found_when_all_records_are_sampled():
    from tests.support.memory_source import MemorySource  # needs the extra

    source = MemorySource()
    for batch in range(200):
        source.append("events", [Record(0, 0, None, b'{"rare": 7}' if (batch, row) == (77, 77) else b'{"a": 1}', ()) for row in range(100)])

    def rare(sample_all):
        return Query(Order("select sum(rare) from events", "UTC", Limits(), True, sample_all), lambda: nullcontext(source)).run()

    assert "tick Sample all records" in rare(False).message
    assert rare(True).rows == [["7"]]


def test_a_query_ends_at_its_limit_of_time():
    assert outcome(ENDLESS, seconds=3).message == "the query was stopped after 3 seconds"


@pytest.mark.parametrize(
    "text", ["select len(repeat('x', 3_000_000_000))", "select count(distinct range) from range(1e9::bigint)"], ids=["text", "table"]
)
def test_a_query_ends_at_its_limit_of_memory(text):
    assert "more than its 300 MB of memory" in outcome(text, memory_bytes=300_000_000).message


def test_a_query_gets_only_the_spare_memory():
    memory = SimpleNamespace(spare_bytes=lambda: 200_000_000)
    order = Order("select len(repeat('x', 300_000_000))", "UTC", Limits(), True)
    failure = Query(order, lambda: nullcontext(NO_TOPICS), memory).run()
    assert failure.message == "the query needs more than its 200 MB of memory, which is all that this node can spare now"
    assert "give the node more memory" in failure.hint


def test_a_running_query_gives_way_when_the_broker_needs_the_memory():
    memory = SimpleNamespace(spare_bytes=lambda: -1 if query._has_begun else 1 << 40)
    order = Order(ENDLESS, "UTC", Limits(), True)
    query = Query(order, lambda: nullcontext(NO_TOPICS), memory)
    assert "all that this node can spare now" in query.run().message


def test_a_result_that_is_cut_says_so():
    whole = outcome("select range as a, range as a from range(3) order by 1 desc", rows=3)
    assert ([one.name for one in whole.columns], whole.rows, whole.cut) == (["a", "a_1"], [["2", "2"], ["1", "1"], ["0", "0"]], "")
    large = outcome("select repeat('x', 400_000) from range(5)", result_bytes=1_000_000)
    assert (len(large.rows), large.cut) == (2, "the result has more than 1 MB; these are its first 2 rows")


@pytest.mark.parametrize(("method", "arguments"), [("close", []), ("__class__", []), ("describe", [7]), ("topics", ["more"])])
def test_the_process_can_call_only_the_methods_of_a_source(method, arguments):
    with pytest.raises(msgspec.DecodeError):
        answer_call(NO_TOPICS, Call(method, Raw(msgpack.encode(arguments))))


@pytest.mark.parametrize(("limit_bytes", "running"), [(512_000_000, 1), (1 << 30, RUNNING_MAX)])
def test_further_queries_wait_and_then_are_refused(limit_bytes, running):
    queries, started, release = Queries(SimpleNamespace(limit_bytes=limit_bytes)), threading.Semaphore(0), threading.Event()
    held = SimpleNamespace(run=lambda: started.release() or release.wait())
    futures = [queries.submit(held) for _ in range(RUNNING_MAX + WAITING_MAX)]
    try:
        assert all(started.acquire(timeout=60) for _ in range(running))
        assert sum(one.running() for one in futures) == running
        with pytest.raises(Refused, match="more wait"):
            queries.submit(held)
        assert futures.pop().cancel()
        futures.append(queries.submit(held))
    finally:
        release.set()
    assert all(one.result(60) for one in futures)
