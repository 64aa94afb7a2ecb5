"""Names that other servers and process managers have for their settings, with what serves instead here."""

from __future__ import annotations

_THREADS = "every worker always checks the records that it receives; for more cores, raise workers.count"
_MEMORY = "memory that is no longer used is freed at once; low_memory_mode also returns it to the system within seconds"
_DURABLE = "a record is always on the disk before it is acknowledged; writes share their fsyncs, see cluster.storage.wal_profile"

_ADVICE = {
    "memoryreservation": "write workers.memory_reservation",
    "lowmemorymode": "write low_memory_mode, at the top level",
    "loadbalancing": "write workers.load_balancing.strategy and workers.load_balancing.healthy_only",
    "healthyonly": "write workers.load_balancing.healthy_only",
    "maxmemoryperworker": "write workers.memory_limit",
    "memorythreshold": "write workers.memory_limit",
    "maxtotalmemory": "write workers.memory_limit_total",
    "memorywarningthreshold": "write workers.memory_warning_percent",
    "memorycriticalthreshold": "write workers.memory_critical_percent",
    "memorycheckinterval": "write workers.health_check_interval_ms",
    "memoryleakdetection": "the supervisor always warns of memory that only grows",
    "autoscaling": "workers.max turns it on (docs/operations/workers.md)",
    "processmanagement": "write workers.max_crashes, workers.restart_delay_ms and workers.memory_limit",
    "healthcheck": "the supervisor's checks have keys such as workers.health_check_interval_ms; for a check of your own, write health_check.url",
    "ipc": "write workers.ipc_timeout_ms, workers.ipc_max_message_size, workers.ipc_compression or workers.heartbeat_interval_ms",
    "fsyncmode": _DURABLE,
    "batchfsyncinterval": _DURABLE,
    "logworkerevents": "the supervisor always logs the events of workers",
    "garbagecollectionhint": _MEMORY,
    "cpuoptimization": "for less CPU time, install with CHRONIK_COMPILED=1; for more cores, raise workers.count",
    "iooptimization": "writes are always batched, and bypass the page cache; see cluster.storage.wal_profile and cluster.storage.journal_dir",
    "incrementalsnapshots": "snapshots are always whole; a node encodes one at a time (docs/operations/snapshot-transfer.md)",
    "enableworkervalidation": _THREADS,
}
_PREFIXES = {"workerpool": _THREADS}


def advice_on(name: str) -> str:
    """What serves instead of a key or variable in any spelling; "" if it is not known. Only the last part of a dotted name counts."""
    plain = name.rpartition(".")[2].replace("_", "").replace("-", "").lower()
    return _ADVICE.get(plain) or next((advice for prefix, advice in _PREFIXES.items() if plain.startswith(prefix)), "")


def advice_in(name: str, raw: object) -> list[tuple[str, str]]:
    """The same for an unknown key or table of a file: each known name in it, with its advice."""
    if advice := advice_on(name):
        return [(name, advice)]
    if isinstance(raw, dict):
        return [found for inner, value in raw.items() for found in advice_in(f"{name}.{inner}", value)]
    return []
