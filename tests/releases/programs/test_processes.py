"""Programs that use their process in ways which a guard could take for a fault."""

import httpx
import pytest

import chronik
from benchmarks.ports import free_ports
from tests.conditions import WAIT_S

pytestmark = pytest.mark.cluster
numbers = chronik.Topic("numbers", int)


@pytest.mark.parametrize("method", ["fork", pytest.param("spawn", marks=pytest.mark.long)])
def test_a_pool_of_subprocesses(runner, method):
    numbers.send_many([3, 4])
    with runner.running("with_subprocesses", START_METHOD=method):
        runner.wait_until_done("sums", 2)
    assert sorted(runner.results) == [[3, 6], [4, 10]]


def test_sentry_and_an_own_port_for_prometheus(runner):
    (port,) = free_ports(1)
    chronik.Topic("orders", str).send_many(["book", "empty", "lamp"])
    with runner.running("with_monitoring", METRICS_PORT=port):
        runner.wait_until_done("shipping", 1)
        assert "shipped_total 2.0" in httpx.get(f"http://127.0.0.1:{port}", timeout=WAIT_S).text
    assert runner.results == [["nothing to ship", "empty"]]
