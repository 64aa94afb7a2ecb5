"""Deployment files match the program: example configuration, compose file, Dockerfile, systemd unit."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import threading
import tomllib
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path, PurePosixPath
from typing import Any

import pytest
import yaml

from broker.config import NodeConfig
from broker.io.container import VARIABLE
from chronik._packages import PACKAGES
from cli.config import load, node_config
from cli.standins.main import COMMANDS

ROOT = Path(__file__).resolve().parents[3]
COMPOSE: dict[str, Any] = yaml.safe_load((ROOT / "docker-compose.yml").read_text())
SERVICES: dict[str, dict[str, Any]] = COMPOSE["services"]
DOCKERFILE = (ROOT / "deploy" / "Dockerfile").read_text()
IMAGE = ROOT / "deploy" / "image"
SUBSTITUTION = re.compile(r"\$\{(\w+)(?::-([^}]*))?\}")


def environment(service: str) -> dict[str, str]:
    """The value that compose passes to a node when the variable is not set."""
    given = SERVICES[service]["environment"]
    assert all(isinstance(value, str) for value in given.values()), "quote the value: YAML changes the form of numbers and booleans"
    return {name: SUBSTITUTION.sub(lambda found: found[2] or "", value) for name, value in given.items()}


def configured(service: str) -> NodeConfig:
    settings = load({}, environment(service), None)
    assert settings.warnings == []
    return node_config(settings)


def test_the_example_file_is_valid() -> None:
    settings = load({}, {}, ROOT / "deploy" / "chronik.toml")
    node = node_config(settings)
    assert (node.cluster_enabled, node.node_id, len(node.seeds), node.advertised_raft_address) == (True, 1, 3, "node1:9093")
    assert settings.warnings == []


class TestCompose:
    def test_compose_starts_three_nodes(self) -> None:
        assert list(SERVICES) == ["node1", "node2", "node3"]
        for key in COMPOSE:
            assert key in ("name", "services", "volumes") or key.startswith("x-")

    @pytest.mark.parametrize("service", SERVICES)
    def test_compose_uses_known_variables_and_valid_values(self, service: str) -> None:
        settings = load({}, environment(service), None)
        assert settings.warnings == [] and settings.problems == []
        assert load({}, {**environment(service), "CHRONIK_NODE_IDD": "1"}, None).warnings, "otherwise the check above would miss unknown variables"
        outside = {found[1] for value in SERVICES[service]["environment"].values() for found in SUBSTITUTION.finditer(value)}
        assert load({}, {**dict.fromkeys(outside, "info"), "CHRONIK_WAL_PROFILE": "low"}, None).warnings == [], (
            "variables of the host must be known, too"
        )

    @pytest.mark.parametrize("service", SERVICES)
    def test_published_ports_equal_the_advertised_ones(self, service: str) -> None:
        node = configured(service)
        *public, registry = SERVICES[service]["ports"]
        assert registry == f"127.0.0.1:{node.admin_port + 1}:{node.admin.registry_port}"
        published = sorted(tuple(map(int, port.split(":"))) for port in public)
        assert published == sorted((port, port) for port in (node.kafka_port, node.admin_port))
        advertised = [(one.advertised_host, one.advertised_port or one.port) for one in node.open_listeners]
        assert advertised == [("localhost", node.kafka_port), (service, 19092)]

    def test_compose_asks_for_no_limit_that_an_engine_may_refuse(self) -> None:
        assert [name for name, service in SERVICES.items() if "ulimits" in service] == []

    def test_the_nodes_have_no_token_unless_the_user_sets_one(self) -> None:
        for name, service in SERVICES.items():
            assert service["environment"]["CHRONIK_ADMIN_TOKEN"] == "${CHRONIK_ADMIN_TOKEN:-}"
            assert not configured(name).admin.token

    def test_published_ports_are_distinct(self) -> None:
        published = [port.split(":")[-2] for service in SERVICES.values() for port in service["ports"]]
        assert len(published) == len(set(published)) == 9

    def test_compose_lists_all_nodes_as_seeds(self) -> None:
        for service in SERVICES:
            node = configured(service)
            assert node.cluster_enabled and node.advertised_raft_address == f"{service}:9093"
            assert {seed.node_id: seed.address for seed in node.seeds} == {n: f"node{n}:9093" for n in (1, 2, 3)}
        assert [configured(service).node_id for service in SERVICES] == [1, 2, 3]

    @pytest.mark.parametrize("service", SERVICES)
    def test_each_node_has_its_own_data_volume(self, service: str) -> None:
        ((name, place),) = [volume.split(":") for volume in SERVICES[service]["volumes"]]
        assert name in COMPOSE["volumes"] and name == service
        assert PurePosixPath(configured(service).data_dir).is_relative_to(place)

    @pytest.mark.parametrize("service", SERVICES)
    def test_compose_builds_the_image_and_has_a_health_check(self, service: str) -> None:
        (build,) = [one["build"] for one in SERVICES.values() if "build" in one]
        assert (SERVICES[service]["image"], SERVICES[service]["pull_policy"]) == (SERVICES["node1"]["image"], "never")
        assert (ROOT / build["context"] / build["dockerfile"]).is_file()
        assert re.search(r"^HEALTHCHECK .*/health\b", DOCKERFILE, re.MULTILINE) and "CHRONIK_ADMIN_PORT" in environment(service)

    def test_docker_accepts_the_compose_file(self) -> None:
        if shutil.which("docker") is None or subprocess.run(["docker", "compose", "version"], capture_output=True, check=False).returncode:
            pytest.skip("docker compose is not installed")
        done = subprocess.run(["docker", "compose", "config", "-q"], cwd=ROOT, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr


class TestImage:
    def copied(self) -> Iterator[str]:
        """Files that the first stage copies from the repository."""
        for line in re.findall(r"^COPY (?!--from)(.+)$", DOCKERFILE, re.MULTILINE):
            yield from line.split()[:-1]

    def test_all_copied_files_exist_in_the_build_context(self) -> None:
        patterns = (ROOT / "deploy" / "Dockerfile.dockerignore").read_text().split()
        for path in self.copied():
            assert (ROOT / path).exists(), f"COPY {path}: there is nothing of that name"
            assert f"!{path}" in patterns, f"{path} is kept out of the context"
        for pattern in patterns:
            assert not pattern.startswith("!") or (ROOT / pattern[1:]).exists(), f"{pattern} names nothing"

    def test_the_image_contains_all_packages(self) -> None:
        project = tomllib.loads((ROOT / "pyproject.toml").read_text())
        assert {"chronik", *PACKAGES, "setup.py", "pyproject.toml"} <= set(self.copied())
        assert project["project"]["readme"] in set(self.copied())

    def test_the_image_tells_the_node_that_it_runs_there(self) -> None:
        assert re.search(rf"^ENV .* {VARIABLE}=1", DOCKERFILE, re.MULTILINE)
        assert load({}, {VARIABLE: "1"}, None).warnings == []

    def test_the_image_starts_an_existing_program(self) -> None:
        (entry,) = re.findall(r'^ENTRYPOINT \["/opt/chronik-image/(.+)"\]$', DOCKERFILE, re.MULTILINE)
        assert os.access(IMAGE / entry, os.X_OK)

    @pytest.mark.slow
    @pytest.mark.parametrize(
        ("command", "output"),
        [
            ("$ENTRY", "server"),
            ("$ENTRY start --log debug", "server start --log debug"),
            ("$ENTRY --version", "server --version"),
            ("$ENTRY config check", "server config check"),
            ("$ENTRY sh -c 'echo one && echo two'", "one\ntwo"),
            ("./entrypoint.sh ./run.sh", "server start"),
            ("$ENTRY etc/kafka/docker/run", "server start"),
            ("echo 'echo added' >> etc/confluent/docker/ensure && etc/confluent/docker/run", "added\nserver start"),
            ("opt/kafka/bin/kafka-server-start.sh a.properties --override b=c", "server start --config a.properties --kafka-setting=b=c"),
        ],
    )
    def test_the_start_commands_of_kafkas_images_work(self, command: str, output: str, tmp_path: Path) -> None:
        subprocess.run([IMAGE / "install.sh", tmp_path], check=True)
        (tmp_path / "chronik-server").write_text('#!/bin/sh\necho server "$@"\n')
        (tmp_path / "chronik-server").chmod(0o755)
        variables = {"PATH": f"{tmp_path}:{Path(sys.executable).parent}:{os.defpath}", "ENTRY": str(IMAGE / "entrypoint"), "PYTHONPATH": str(ROOT)}
        assert subprocess.check_output(command, shell=True, cwd=tmp_path, env=variables, text=True) == f"{output}\n"
        assert {f"{name}.sh" for name in COMMANDS if name.startswith("kafka")} <= set(os.listdir(tmp_path / "opt/kafka/bin"))

    @pytest.mark.parametrize(
        ("command", "variable", "expected"),
        [
            ("sleep\0infinity", "KAFKA_BROKER_ID", False),
            ("sleep\0infinity", VARIABLE, False),
            ("sleep\0infinity", "CHRONIK_NODE_ID", True),
            ("sleep\0infinity", "KAFKA_CFG_LISTENERS", True),
            ("python\0chronik-server", "A", True),
            ("python\0/bin/chronik\0start\0", "A", True),
            ("python\0/bin/chronik\0dev\0--nodes\x001\0", "A", True),
            ("python\0/bin/chronik\0consume\0orders\0", "A", False),
            ("python\0-m\0chronik\0", "A", True),
            ("python\0-m\0chronik_app\0", "A", False),
        ],
    )
    def test_only_a_container_for_tools_is_healthy_without_a_node(self, command: str, variable: str, expected: bool, tmp_path: Path) -> None:
        (tmp_path / "1").mkdir()
        (tmp_path / "1/cmdline").write_text(command)
        (tmp_path / "2").mkdir()
        (tmp_path / "curl").write_text("#!/bin/sh\nexit 7\n")  # no node answers
        (tmp_path / "curl").chmod(0o755)
        done = subprocess.run([IMAGE / "health", tmp_path], env={variable: "x", "PATH": str(tmp_path)}, capture_output=True, check=False)
        assert (done.returncode, bool(done.stderr)) == (int(expected), expected)

    @pytest.mark.slow
    @pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
    @pytest.mark.parametrize(("status", "code"), [(200, 0), (503, 1)])
    def test_the_health_check_uses_no_proxy(self, status: int, code: int) -> None:
        asked = []

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                asked.append(self.path)  # a proxy is asked for the whole URL
                self.send_response(status)
                self.end_headers()

        with HTTPServer(("127.0.0.1", 0), Handler) as server:
            threading.Thread(target=server.handle_request, daemon=True).start()
            variables = {"CHRONIK_ADMIN_PORT": str(server.server_port), "http_proxy": f"http://127.0.0.1:{server.server_port}"}
            done = subprocess.run([IMAGE / "health"], env=variables, capture_output=True, check=False)
        assert (done.returncode, asked) == (code, ["/health/ready?exclude=disk_full"])


def test_systemd_keeps_the_node_when_one_process_runs_out_of_memory() -> None:
    assert "OOMPolicy=continue" in (ROOT / "deploy" / "chronik.service").read_text().splitlines()


def test_systemd_waits_until_the_node_is_ready() -> None:
    assert "Type=notify" in (ROOT / "deploy" / "chronik.service").read_text()
