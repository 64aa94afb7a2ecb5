"""A cluster of three is restored to one node that lacks its configuration. Nothing is deleted or refused, and no source is contacted."""

import json
import socket
import time
from contextlib import closing

import pytest
from confluent_kafka.admin import AdminClient, ConfigResource

from broker.config import RemoteConfig
from tests.integration.support.buckets import GROUPS, OFTEN, environment_of, restoring
from tests.integration.support.clients import consume, make_topic, produce, producer_of
from tests.integration.support.commands import ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import ProcessCluster, wait_until

pytestmark = pytest.mark.slow
MONTH_MS = 30 * 86_400_000


def transact(cluster):
    writer = producer_of(cluster, **{"transactional.id": "writer"})
    writer.init_transactions(60)
    writer.begin_transaction()
    produce(writer, "safe", [b"committed"])
    writer.commit_transaction(60)


def test_one_bare_node_behaves_like_the_three_before_it(tmp_path):
    remote = RemoteConfig(url=f"file://{tmp_path}/bucket")
    forever = {"CHRONIK_KAFKA__LOG_RETENTION_MS": "-1", "CHRONIK_KAFKA__NUM_PARTITIONS": "2"}
    old_record = json.dumps({"value": "old", "timestamp": int(time.time() * 1000) - MONTH_MS})
    with ProcessCluster(tmp_path / "source", 1) as source, ProcessCluster(tmp_path / "old", 3, environment_of(remote) | forever) as old:
        make_topic(source, "copied", 1, 1)
        ctl(old, f"mirror create away --from {source.bootstrap}")
        make_topic(old, "safe", settings={"min.insync.replicas": "2"})
        make_topic(old, "ledger")
        ctl(old, "produce ledger --json", old_record)
        transact(old)
        ctl(old, "backup now")
        host, port = source.bootstrap.split(":")

    with closing(socket.create_server((host, int(port)))) as former_source, restoring(tmp_path / "new", 1, remote.url, GROUPS | OFTEN) as new:
        report = (new.nodes[1].directory / "data" / "restored.txt").read_text()
        assert ["log.retention.ms=-1" in report, "min.insync.replicas is lowered" in report, "mirror resume away" in report] == [True] * 3
        transact(new)
        assert consume(new, "safe", 2) == [b"committed"] * 2
        assert "2 partitions" in ctl(new, "topic create witness --config retention.ms=1")
        ctl(new, "produce witness", "soon expired")
        wait_until("retention to run", lambda: ctl(new, "consume witness") == "")
        assert ctl(new, "consume ledger") == "old\n"
        admin, resource = AdminClient({"bootstrap.servers": new.bootstrap}), ConfigResource("topic", "ledger")
        assert admin.describe_configs([resource])[resource].result(WAIT_S)["retention.ms"].value == "-1"
        assert "mirror" not in new.nodes[1].get("/health")[1]

        ctl(new, "mirror status away", code=1)
        former_source.setblocking(False)
        with pytest.raises(BlockingIOError):
            former_source.accept()
        ctl(new, "mirror resume away")
        former_source.settimeout(60)
        former_source.accept()[0].close()
