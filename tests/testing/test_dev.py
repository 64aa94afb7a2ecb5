"""`chronik dev`: when it reports that it is ready, and what `--host` opens."""

import asyncio
import os
import re
import socket
import subprocess
import sys
import urllib.request
from contextlib import closing
from functools import partial

import psutil
import pytest

import chronik
from admin_api.server import serve
from benchmarks.ports import free_base
from broker.node.node import run_node
from chronik._kafka.client.connection.client import Client
from cli.config import ConfigError, load, node_config
from cli.hosts import read_hosts
from tests.integration.dev import Dev


async def test_all_ports_are_open_at_the_moment_when_a_node_reports_that_it_is_ready(tmp_path):
    base = free_base(range(4))
    ports = dict(zip(("kafka_port", "admin_port", "schema_registry_port", "rest_proxy_port"), range(base, base + 4), strict=True))
    config = node_config(load({**ports, "kafka_host": "127.0.0.1", "admin_host": "127.0.0.1", "data_dir": str(tmp_path)}, {}, None))
    listening = asyncio.get_running_loop().create_future()

    def ready():
        listening.set_result({one.laddr.port for one in psutil.Process().net_connections() if one.status == psutil.CONN_LISTEN})
        running.cancel()

    running = asyncio.ensure_future(run_node(config, ready, partial(serve, directory=tmp_path)))
    assert await running == 0
    assert listening.result() >= set(ports.values())


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="127.0.0.2 stands for an address that others use")
def test_a_host_opens_the_ports_of_applications_and_no_others(tmp_path):
    dev = Dev(tmp_path, "--host", "0.0.0.0", nodes=2, more_ports=(6, 7, 16, 17))
    try:
        first = dev.ready()["nodes"][0]
        for url in (f"{first['rest_proxy']}/topics", f"{first['schema_registry']}/subjects", f"http://{first['admin']}/admin/cluster/members"):
            with urllib.request.urlopen(url, timeout=60) as response:
                assert response.status == 200
        assert "whoever reaches them can read, write and delete" in dev.said("are open on 0.0.0.0")
        with Client([("127.0.0.2", dev.base)]) as client:
            assert {broker.host for broker in client.metadata([]).brokers} == {"127.0.0.2"}
        reached = set()
        for offset in (0, 1, 5, 6, 7):
            with closing(socket.socket()) as probe:
                if probe.connect_ex(("127.0.0.2", dev.base + offset)) == 0:
                    reached.add(offset)
        assert reached == {0, 6, 7}, "Kafka, registry and REST proxy; neither Raft nor admin"
    finally:
        assert dev.stop() == 0


@pytest.mark.parametrize(
    ("host", "advertised", "text"),
    [("0.0.0.0:9092", None, "--host is '0.0.0.0:9092'; write only the host"), ("", None, "--host '' is not"), ("::", "0.0.0.0", "names no machine")],
)
def test_a_wrong_host_is_refused(host, advertised, text):
    with pytest.raises(ConfigError, match=text):
        read_hosts(host, advertised, ("--host", "--advertised-host"))


@pytest.mark.slow
def test_the_commands_of_the_banner_work_and_so_does_any_path_in_an_ascii_locale(tmp_path):
    base = free_base([0, 1, 5])
    folder = tmp_path / "café"
    folder.mkdir()
    only_ascii = {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "PYTHONIOENCODING": "ascii"}
    command = [*chronik.program(), "dev", "--nodes", "1", "--kafka-port", str(base), "--admin-port", str(base + 5), "--data-dir", folder]
    with subprocess.Popen(command, cwd=tmp_path, env=os.environ | only_ascii, stdout=subprocess.PIPE, text=True) as dev:
        try:
            banner = ""
            while "look:" not in banner:
                line = dev.stdout.readline()
                assert line, banner
                banner += line
            steps = dict(re.findall(r"^  (\w+): +(.*chronik .*)", banner, re.MULTILINE))
            printed = {name: subprocess.check_output(line, shell=True, cwd=tmp_path, text=True) for name, line in steps.items()}
        finally:
            dev.terminate()
    assert list(printed) == ["create", "produce", "consume", "look"]
    assert "hello" in printed["consume"]
    assert (folder / "node-1" / "data").is_dir()
