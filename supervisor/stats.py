"""State of the supervisor and its workers, as JSON and as metrics. The names are documented and must not change."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from typing import Any

from admin_api.local import ERRORS
from broker.metrics import COUNTER, GAUGE, Family, Sample, counter, gauge
from supervisor.supervisor import Supervisor
from supervisor.worker import Worker


def stats(supervisor: Supervisor) -> dict[str, Any]:
    """Times are in milliseconds."""
    workers, totals, config = supervisor.workers, supervisor.totals(), supervisor.config
    return {
        "master": {
            "pid": os.getpid(),
            "uptime": round(supervisor.uptime_s * 1000),
            "totalRequests": totals["requests"],
            "totalRestarts": totals["restarts"],
            "totalCrashes": totals["crashes"],
            "workersSpawned": supervisor.events.counts["started"],
        },
        "cluster": {
            "numWorkers": len(workers),
            "activeWorkers": sum(worker.pid > 0 for worker in workers),
            "minWorkers": config.min,
            "maxWorkers": config.max or len(workers),
            "healthyWorkers": sum(worker.ready.is_set() for worker in workers),
            "change": supervisor.change or None,
            "lastScalingAction": supervisor.events.last.get("scaled"),
            "lastError": supervisor.events.last.get("error"),
        },
        "workers": [_worker(worker) for worker in workers],
    }


def _worker(worker: Worker) -> dict[str, Any]:
    load, channel = worker.meter.load, worker.channel
    return {
        "id": worker.plan.number,
        "pid": worker.pid,
        "healthy": worker.ready.is_set(),
        "uptime": round(worker.uptime_s * 1000),
        "restarts": worker.restarts,
        "requestsHandled": worker.meter.requests,
        "memoryMB": worker.memory_bytes >> 20,
        "lastHealthCheck": worker.checked,
        "brokerId": worker.plan.broker_id,
        "status": worker.status,
        "cpu": round(load.cpu * 100, 1),
        "responseTime": round(load.response_s * 1000, 1),
        "queueLength": round(load.queue, 2),
        "ipc": {
            "messages": channel.messages,
            "waiting": channel.waiting,
            "receivedBytes": channel.received_bytes,
            "latency": round(channel.seconds * 1000 / max(1, channel.messages), 1),
            "errors": {ERRORS[kind]: count for kind, count in channel.errors.items()},
        },
    }


def families(supervisor: Supervisor) -> Iterator[Family]:
    """Metrics that a worker cannot export, because it may be down."""
    workers = supervisor.workers

    def each(name: str, text: str, value: Callable[[Worker], float]) -> Family:
        kind = COUNTER if name.endswith("_total") else GAUGE
        return Family(name, kind, text, tuple(Sample({"worker": str(one.plan.number)}, value(one)) for one in workers))

    yield gauge("chronik_workers", "Workers of this machine.", len(workers))
    yield gauge("chronik_workers_memory_limit_bytes", "Limit of all workers together.", supervisor.memory.total_bytes)
    yield counter("chronik_supervisor_cpu_seconds_total", "CPU time of the supervisor.", time.process_time())
    yield each("chronik_worker_up", "1 while the worker serves clients.", lambda one: one.ready.is_set())
    yield each("chronik_worker_restarts_total", "Starts after the first one.", lambda one: one.restarts)
    yield each("chronik_worker_crashes_total", "Exits that nobody has asked for.", lambda one: one.crashes)
    yield each("chronik_worker_memory_bytes", "Resident memory.", lambda one: one.memory_bytes)
    yield each("chronik_worker_memory_limit_bytes", "Limit of the resident memory.", lambda _: supervisor.config.memory_limit)
    yield each("chronik_worker_cpu_ratio", "Share of a core, between the last two health checks.", lambda one: one.meter.load.cpu)
    yield each("chronik_worker_response_seconds", "Average time of a Produce request.", lambda one: one.meter.load.response_s)
    yield each("chronik_worker_queue_length", "Average number of waiting Produce requests.", lambda one: one.meter.load.queue)
    yield each("chronik_worker_ipc_messages_total", "Messages of the supervisor.", lambda one: one.channel.messages)
    yield each("chronik_worker_ipc_seconds_total", "Time of these messages.", lambda one: one.channel.seconds)
    yield each("chronik_worker_ipc_waiting", "Messages without a response yet, each on a connection.", lambda one: one.channel.waiting)
    errors = (Sample({"worker": str(one.plan.number), "error": kind}, count) for one in workers for kind, count in one.channel.errors.items())
    yield Family("chronik_worker_ipc_errors_total", COUNTER, "Messages that failed.", tuple(errors))
