"""Settings of other servers: what serves instead. And the defaults of `low_memory_mode`."""

import re

import pytest

from cli.config import ConfigError, equivalents, load, node_config
from cli.config.keys import KEYS


def test_each_known_name_in_a_file_is_refused_with_what_serves_instead(tmp_path):
    path = tmp_path / "chronik.toml"
    path.write_text(
        "[resources.memoryManagement]\nmemoryReservation = '256MB'\ngarbageCollectionHint = true\n"
        "[resources.performanceOptimization]\nlowMemoryMode = true\ncpuOptimization = true\nioOptimization = true\n"
        "[loadBalancing]\nhealthyOnly = true\n[cluster.raft]\nincremental_snapshots = true\n"
        "[processManagement]\nmaxRestarts = 5\n[healthCheck]\nmaxFailures = 2\n[ipc]\ntimeout = 60000\n[storage]\nfsyncMode = 'batch'\n"
    )
    with pytest.raises(ConfigError) as raised:
        load({}, {}, path)
    expected = [
        ("memoryReservation", "write workers.memory_reservation"),
        ("garbageCollectionHint", "low_memory_mode"),
        ("lowMemoryMode", "write low_memory_mode"),
        ("cpuOptimization", "CHRONIK_COMPILED=1"),
        ("ioOptimization", "wal_profile"),
        ("loadBalancing", "workers.load_balancing.strategy"),
        ("incremental_snapshots", "snapshots are always whole"),
        ("processManagement", "workers.max_crashes"),
        ("healthCheck", "workers.health_check_interval_ms"),
        ("ipc", "workers.ipc_timeout_ms"),
        ("fsyncMode", "always on the disk"),
    ]
    for problem, (name, advice) in zip(raised.value.problems, expected, strict=True):
        assert name in problem.partition("; ")[0] and advice in problem.partition("; ")[2]


@pytest.mark.parametrize("name", ["ENABLE_WORKER_VALIDATION", "WORKER_POOL_MIN_WORKERS", "WORKER_POOL_MAX_WORKERS", "CHRONIK_CPU_OPTIMIZATION"])
def test_a_variable_without_effect_says_so(name):
    (warning,) = load({}, {name: "4", "AUTO_SCALING": "of another program"}, None).warnings
    assert warning.startswith(f"environment variable {name} is ignored: ") and "workers.count" in warning


def test_the_advice_names_only_keys_that_exist():
    named = re.findall(r"\b(?:workers|cluster)\.(?!md)[a-z_.]+[a-z]", " ".join(equivalents._ADVICE.values()))
    assert len(named) > 10 and set(named) <= set(KEYS)


def test_low_memory_mode_lowers_only_what_is_not_set():
    low = node_config(load({}, {"CHRONIK_LOW_MEMORY_MODE": "true"}, None))
    assert (low.storage.log_cache_bytes, low.workers.memory_limit, low.kafka["queued.max.request.bytes"]) == (2 << 20, 384 << 20, str(128 << 20))
    flags = {"low_memory_mode": True, "cluster.storage.log_cache_size": "8MiB"}
    chosen = node_config(load(flags, {"KAFKA_QUEUED_MAX_REQUEST_BYTES": "300000000"}, None))
    assert (chosen.storage.log_cache_bytes, chosen.kafka["queued.max.request.bytes"]) == (8 << 20, "300000000")
