"""The REST proxy shares its process with the schema registry and the console."""

import json
import select
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import httpx
import pytest

from tests.integration.support.rest import produce
from tests.support.processes import LOOPBACK, ProcessCluster
from tools.harness.ports import free_ports

POLLS = 50
"""More than the threads that the registry and the console share."""


@pytest.mark.slow
def test_waiting_requests_hold_up_neither_the_registry_nor_the_console(tmp_path):
    rest, registry = free_ports(2)
    keys = {"CHRONIK_REST_PROXY_PORT": str(rest), "CHRONIK_SCHEMA_REGISTRY_PORT": str(registry)}
    with ExitStack() as stack:
        node = stack.enter_context(ProcessCluster(tmp_path, 1, keys)).nodes[1]
        http = stack.enter_context(httpx.Client(base_url=f"http://{LOOPBACK}:{rest}", timeout=90, trust_env=False))
        produce(http, "quiet", "avro", 1, value_schema='"int"')
        polls = [stack.enter_context(closing(HTTPConnection(LOOPBACK, rest, timeout=90))) for _ in range(POLLS)]
        for number in range(POLLS):
            url = http.post("/consumers/g", json={"name": str(number), "format": "avro", "auto.commit.enable": False}).json()["base_uri"]
            http.post(f"{url}/assignments", json={"partitions": [{"topic": "quiet", "partition": 0}]})
            http.post(f"{url}/positions", json={"offsets": [{"topic": "quiet", "partition": 0, "offset": 1}]})
        for number, poll in enumerate(polls):
            poll.request("GET", f"/consumers/g/instances/{number}/records?timeout=60000")
        assert "quiet" in http.get("/topics").json()
        assert http.get(f"http://{LOOPBACK}:{registry}/subjects").json() == ["quiet-value"]
        assert "quiet" in http.get(f"http://{LOOPBACK}:{node.admin}/console/api/topics").text
        assert select.select([poll.sock for poll in polls], [], [], 0)[0] == []
        produce(http, "quiet", "avro", 2, value_schema='"int"')
        assert [json.load(poll.getresponse())[0]["value"] for poll in polls] == [2] * POLLS
