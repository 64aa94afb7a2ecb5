"""Programs that use their process in ways which a guard could take for a fault."""

import httpx
import pytest

import chronik
from tests.support.conditions import WAIT_S
from tools.harness.ports import free_ports

pytestmark = pytest.mark.cluster
numbers = chronik.Topic("numbers", int)


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=pytest.mark.long)])
def test_a_pool_of_subprocesses(runner, method):
    numbers.send_many([3, 4])
    with runner.running("with_subprocesses", START_METHOD=method):
        runner.wait_until_done("sums", 2)
    assert sorted(runner.results) == [[3, 6], [4, 10]]


def test_gevent(runner):
    pytest.importorskip("gevent")
    numbers.send_many([1, 2, 3])
    with runner.running("with_gevent"):
        runner.wait_until_done("squares", 3)
    assert sorted(runner.results) == [[0], [0, 1], [0, 1, 4]]


@pytest.mark.long
def test_a_queue_of_calls_that_each_hold_the_gil(runner):
    numbers.send_many(range(20))
    with runner.running("with_c_calls"):
        runner.wait_until_done("conversions", 20)
    assert sorted(runner.results) == list(range(20))


@pytest.mark.long
@pytest.mark.parametrize("flags", [(), ("--reload",)])
def test_a_slow_first_call(runner, flags):
    numbers.send_many([1, 2, 3])
    with runner.running("with_slow_first_call", *flags):
        runner.wait_until_done("labels", 4)
    assert runner.results[0] == "loading" and sorted(runner.results[1:]) == [1, 2, 3]


def test_sentry_and_an_own_port_for_prometheus(runner):
    (port,) = free_ports(1)
    chronik.Topic("orders", str).send_many(["book", "empty", "lamp"])
    with runner.running("with_monitoring", METRICS_PORT=port):
        runner.wait_until_done("shipping", 1)
        assert "shipped_total 2.0" in httpx.get(f"http://127.0.0.1:{port}", timeout=WAIT_S).text
    assert runner.results == [["nothing to ship", "empty"]]
