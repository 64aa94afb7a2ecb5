"""Real nodes with a bucket: tiered topics, backups and restores."""

from __future__ import annotations

import json
import time
from contextlib import closing

from confluent_kafka import Consumer

from tests.integration.support.clients import produce, producer_of
from tests.support.processes import ProcessCluster, wait_until

TIERED = {"remote.storage.enable": "true", "segment.bytes": "1048576", "file.delete.delay.ms": "0"}
VALUES = [b"%10000d" % number for number in range(1200)]
GROUPS = {"CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "2", "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "2"}
OFTEN = {"CHRONIK_KAFKA__LOG_CLEANER_BACKOFF_MS": "300", "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "500"}


def wait_tier(cluster, field, least):
    def reached():
        rows = json.loads(cluster.nodes[1].get("/admin/remote")[1]).get("partitions")
        return rows and rows[0][field] >= least

    wait_until(f"{field} {least}", reached, 40)


def wait_saved(cluster, archive):
    moment = time.time() * 1000
    producer = producer_of(cluster)

    def saved():
        produce(producer, "ticks", [b"tick"])
        manifest = archive.newest()
        return manifest is not None and manifest.time_ms > moment

    wait_until("a backup", saved, 60)


def restoring(directory, nodes, url, environment):
    cluster = ProcessCluster(directory, nodes, environment)
    for node in cluster.nodes.values():
        node.flags = ["--restore-from", url]
    return cluster


def group_of(cluster):
    return closing(Consumer({"bootstrap.servers": cluster.bootstrap, "group.id": "billing"}))


def environment_of(remote):
    keys = {f"CHRONIK_REMOTE_{name.upper()}": getattr(remote, name) for name in ("url", "endpoint", "region", "access_key", "secret_key")}
    return {**GROUPS, **OFTEN, "CHRONIK_REMOTE_BACKUP_INTERVAL": "1s"} | {name: value for name, value in keys.items() if value}


def replacing(directory, nodes, remote):
    cluster = restoring(directory, nodes, remote.url, environment_of(remote))
    for node in cluster.nodes.values():
        node.flags.append("--take-over")
    return cluster
