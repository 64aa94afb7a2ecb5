"""Configuration of the workers of one machine."""

from __future__ import annotations

import os
import socket
from pathlib import Path

import pytest

from broker.node.health.problems import repair_of
from cli import workers
from cli.config import ConfigError, load, node_config
from cli.config.handover import from_variables
from cli.exits import StartError
from cli.worker_directories import has_workers
from supervisor.cluster import ChangeError

GIB = 1 << 30


def settings(tmp_path: Path, **given: object):
    flags = {name.replace("__", "."): value for name, value in given.items()}
    return node_config(load({"data_dir": str(tmp_path / "data"), **flags}, {}, None))


def test_a_machine_alone_is_a_cluster_on_loopback(tmp_path: Path) -> None:
    first, second = workers.plans(settings(tmp_path, workers__count="2"), 2)
    configs = [from_variables(plan.environment) for plan in (first, second)]
    assert [config.node_id for config in configs] == [1, 65_537] == [first.broker_id, second.broker_id]
    assert [config.kafka_port for config in configs] == [9192, 9195] and {config.listeners[0].shared_port for config in configs} == {9092}
    assert [config.admin_port for config in configs] == [8080, 9197]
    assert [config.advertised_raft_address for config in configs] == ["127.0.0.1:9093", "127.0.0.1:9196"]
    assert [config.raft_host for config in configs] == ["127.0.0.1", "127.0.0.1"]
    assert [[str(seed) for seed in config.seeds] for config in configs] == [[], ["1@127.0.0.1:9093"]]
    assert [config.data_dir.name for config in configs] == ["data", "data-worker-1"]
    assert {config.kafka["broker.rack"] for config in configs} == {"node-1"}


def test_workers_of_a_cluster_join_by_its_seeds(tmp_path: Path) -> None:
    seeds = ["1@a:9093", "2@b:9093"]
    planned = workers.plans(settings(tmp_path, cluster__seed_nodes=seeds, cluster__node_id=2, workers__first_port=9500), 2)
    configs = [from_variables(plan.environment) for plan in planned]
    assert [config.node_id for config in configs] == [2, 65_538]
    assert [config.advertised_raft_address for config in configs] == ["b:9093", "b:9504"]
    assert all([str(seed) for seed in config.seeds] == seeds for config in configs)


def test_each_worker_has_its_own_advertised_port(tmp_path: Path) -> None:
    planned = workers.plans(settings(tmp_path, advertised_host="public", advertised_port=30092), 2)
    configs = [from_variables(plan.environment) for plan in planned]
    assert [(config.advertised_host, config.listeners[0].advertised_port) for config in configs] == [("public", 30192), ("public", 30195)]
    with pytest.raises(workers.ConfigError, match="65600"):
        workers.plans(settings(tmp_path, advertised_port=65500), 2)


def test_workers_with_data_run_even_if_fewer_are_configured(tmp_path: Path) -> None:
    one = settings(tmp_path)
    assert not has_workers(one)
    (tmp_path / "data-worker-1").mkdir()
    assert has_workers(one) and workers.with_data(tmp_path / "data") == 2


@pytest.mark.parametrize("text", ["0", "-1", "many", "257"])
def test_wrong_counts_are_refused(tmp_path: Path, text: str) -> None:
    with pytest.raises(ConfigError, match="must be auto or a number from 1 to 256"):
        workers.count(settings(tmp_path, workers__count=text))


def test_auto_is_one_worker_per_core_with_enough_memory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workers, "cores", lambda: 8)
    monkeypatch.setattr("supervisor.memory.memory_bytes", lambda: 5 * GIB)
    assert workers.count(settings(tmp_path, workers__count="auto")) == 5
    assert workers.count(settings(tmp_path, workers__count="auto", workers__memory_limit=GIB // 2)) == 8


def test_too_little_memory_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("supervisor.memory.memory_bytes", lambda: 2 * GIB)
    workers.check_memory(settings(tmp_path), 2)
    with pytest.raises(StartError, match=r"Insufficient memory for 3 workers\. Required: 3072MB, Available: 2048MB"):
        workers.check_memory(settings(tmp_path), 3)
    with pytest.raises(ChangeError, match="Insufficient memory for 3 workers"):
        workers.plan_more(settings(tmp_path), 2, 3)
    workers.check_memory(settings(tmp_path, workers__memory_limit_total=GIB), 8)
    with pytest.raises(StartError, match="Required: 1152MB, Available: 1024MB"):
        workers.check_memory(settings(tmp_path, workers__memory_limit_total=GIB), 9)


def test_the_reserved_memory_is_left_to_other_programs(tmp_path, monkeypatch):
    monkeypatch.setattr("supervisor.memory.memory_bytes", lambda: 4 * GIB)
    monkeypatch.setattr("cli.workers.cores", lambda: 8)
    assert [workers.count(settings(tmp_path, workers__count="auto", workers__memory_reservation=size)) for size in (0, "1.5GiB")] == [4, 2]
    with pytest.raises(StartError, match=r"Required: 4096MB, Available: 3840MB; .* or lower workers.memory_reservation"):
        workers.check_memory(settings(tmp_path, workers__memory_reservation="256MiB"), 4)
    with pytest.raises(StartError, match="Available: 0MB"):
        workers.check_memory(settings(tmp_path, workers__memory_reservation="5GiB"), 2)


@pytest.mark.parametrize(("total", "budget"), [(0, GIB // 4), (GIB, GIB // 8)])
def test_the_memory_budget_follows_the_limits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, total: int, budget: int) -> None:
    monkeypatch.setattr("supervisor.memory.memory_bytes", lambda: 64 * GIB)
    plan = workers.plans(settings(tmp_path, workers__memory_limit_total=total), 2)[1]
    assert from_variables(plan.environment).kafka["queued.max.request.bytes"] == str(budget)


def test_snapshots_outside_the_data_directory_belong_to_the_worker(tmp_path: Path) -> None:
    planned = workers.plans(settings(tmp_path, cluster__storage__snapshot_dir="/other/snapshots"), 2)
    assert planned[1].other_dirs == [Path("/other/snapshots-worker-1")]


def test_a_port_in_use_is_refused_with_its_pid(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        with pytest.raises(ChangeError, match=f"Port {port} already in use by pid {os.getpid()}.*workers.first_port"):
            workers.plan_more(settings(tmp_path, workers__first_port=port - 3, workers__memory_limit=GIB // 8), 1, 2)


def test_a_second_supervisor_is_refused(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with workers.only_supervisor(data), pytest.raises(StartError, match=f"already, pid {os.getpid()}"), workers.only_supervisor(data):
        pass


def test_environment_variables_and_their_defaults() -> None:
    def values(environment: dict[str, str]) -> list[float]:
        found = node_config(load({}, environment, None)).workers
        times_ms = [found.health_check_interval_ms, found.heartbeat_interval_ms, found.restart_delay_ms, found.shutdown_timeout_ms]
        return [int(found.count), found.min, found.max, *times_ms, found.memory_limit, found.api_port, found.log_stats]

    environment = {
        "CLUSTER_WORKERS": 8,
        "CLUSTER_MIN_WORKERS": 2,
        "CLUSTER_MAX_WORKERS": 16,
        "HEALTH_CHECK_INTERVAL": 1000,
        "HEALTH_REPORT_INTERVAL": 2000,
        "WORKER_RESTART_DELAY": 3000,
        "GRACEFUL_SHUTDOWN_TIMEOUT": 4000,
        "WORKER_MEMORY_LIMIT": 2 * GIB,
        "CLUSTER_API_PORT": 9001,
        "LOG_CLUSTER_STATS": True,
    }
    assert values({name: str(value) for name, value in environment.items()}) == list(environment.values())
    assert values({"WORKERS": "4"}) == [4, 1, 0, 30_000, 30_000, 5000, 30_000, GIB, 9000, False]


def test_a_missing_directory_does_not_hide_the_workers_behind_it(tmp_path: Path) -> None:
    for name in ("data-worker-2", "data-worker-3.removed-1"):
        (tmp_path / name).mkdir()
    one = settings(tmp_path)
    assert has_workers(one) and workers.with_data(tmp_path / "data") == 3


def test_a_new_worker_is_refused_if_its_data_would_be_outside_the_volume(tmp_path: Path) -> None:
    (tmp_path / "data").symlink_to("/proc")
    given = settings(tmp_path, workers__count="2", workers__memory_limit=GIB // 8)
    with pytest.raises(ChangeError, match="another file system"):
        workers.plan_more(given, 1, 2)
    with pytest.raises(StartError, match="another file system"):
        workers.run(given, lambda: None, follows=False)
    (tmp_path / "data-worker-1").mkdir()
    workers.check_volume(tmp_path / "data", 2)


def test_the_advice_for_an_absent_worker_names_its_directory(tmp_path: Path) -> None:
    first, second = workers.plans(settings(tmp_path), 2)
    assert "worker" not in repair_of(first.broker_id) and "DATA_DIR-worker-1" in repair_of(second.broker_id)
