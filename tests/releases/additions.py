"""The recorded content that 0.3.0 added: tiered records, a backup, pages of delayed jobs, a topic that was created again, and new settings."""

import json
import time
from contextlib import closing
from zlib import crc32

from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka.admin import AdminClient, ConfigResource
from typer.testing import CliRunner

from cli.ctl.app import app
from tests.integration.support.clients import ADMIN, make_topic, produce, producer_of, wait_applied
from tests.releases.stored import LONG_AGO_MS, consumer_of, records_of
from tests.support.processes import wait_until

FOREVER = {"retention.ms": "-1"}
TIERED = {**FOREVER, "remote.storage.enable": "true", "segment.bytes": "1048576", "local.retention.bytes": "1", "file.delete.delay.ms": "0"}
VALIDATION = "confluent.value.schema.validation"
CLICKS = 400
TIERED_MIN = 300
"""Offsets of `clicks` that are only in the bucket. They have records of an aborted and of a committed transaction."""
DELAYED = 300
YEAR_2200_MS = 7_258_118_400_000
LINES = CLICKS + 3


def environment(folder):
    """The recordings get old, so their backups are kept for as long as possible."""
    return {"CHRONIK_REMOTE_URL": f"file://{folder}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "1s", "CHRONIK_REMOTE_BACKUP_KEEP": "3650d"}


def ctl(cluster, line):
    where = {"CHRONIKCTL_BOOTSTRAP_SERVERS": cluster.bootstrap, "CHRONIKCTL_ADMIN": f"127.0.0.1:{cluster.nodes[1].admin}"}
    done = CliRunner().invoke(app, f"{line} --timeout 60", env=where, catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def remote_status(cluster):
    return json.loads(cluster.nodes[1].get("/admin/remote")[1])


def tiers_of(cluster, topic):
    return [one for one in remote_status(cluster)["partitions"] if one["topic"] == topic]


def local_start_offset(cluster):
    wait_until("the tiers of clicks", lambda: tiers_of(cluster, "clicks"))
    return tiers_of(cluster, "clicks")[0]["local_start_offset"]


def wait_saved(cluster):
    """Wait until a backup has all that was written before."""
    began = time.monotonic()

    def saved():
        waited_ms = 1000 * (time.monotonic() - began)
        return remote_status(cluster)["backup"]["age_ms"] < waited_ms

    wait_until("a backup", saved)


def write(cluster):
    write_clicks(cluster)
    write_jobs(cluster)
    make_topic(cluster, "validated", settings={VALIDATION: "true"})
    make_topic(cluster, "again")
    produce(producer_of(cluster), "again", [b"deleted"])
    ctl(cluster, "topic delete again --yes")
    wait_applied(cluster)
    make_topic(cluster, "again", settings=FOREVER)
    produce(producer_of(cluster), "again", [b"kept"])


def write_clicks(cluster):
    make_topic(cluster, "clicks", settings=TIERED)
    producer = producer_of(cluster, **{"transactional.id": "tracker", "socket.timeout.ms": 30_000})
    producer.init_transactions(60)
    for count, end in ((150, producer.abort_transaction), (CLICKS, producer.commit_transaction)):
        producer.begin_transaction()
        for number in range(count):
            producer.produce("clicks", b"%10000d" % number, str(number), timestamp=LONG_AGO_MS + number)
        assert producer.flush(60) == 0
        end(60)
    wait_until("records to leave the disks", lambda: local_start_offset(cluster) >= TIERED_MIN)


def write_jobs(cluster):
    """One job is done, and the others wait."""
    make_topic(cluster, "jobs", settings=FOREVER)
    ctl(cluster, "config set group workers share.auto.offset.reset=earliest share.retention.hold.enable=true")
    producer = producer_of(cluster)
    for number in range(DELAYED):
        producer.produce("jobs", "later", headers={"chronik.deliver.at": str(YEAR_2200_MS + 1000 * number)})
    produce(producer, "jobs", [b"now"])
    settings = {"bootstrap.servers": cluster.bootstrap, "group.id": "workers", "share.acknowledgement.mode": "explicit", "log_level": 0}
    with closing(ShareConsumer(settings)) as worker:
        worker.subscribe(["jobs"])
        jobs = []
        wait_until("the job that is due", lambda: jobs.extend(worker.poll(0.5)) or jobs)
        worker.acknowledge(jobs[0], AcknowledgeType.ACCEPT)
        assert not any(worker.commit_sync().values())


def read(cluster):
    """One line for each committed record, one for the queue, and one for the setting."""
    with closing(consumer_of(cluster)) as consumer:
        records = records_of(consumer, [("clicks", 0), ("again", 0)])
    lines = [f"{one.topic()} {one.offset():3} {one.timestamp()} {one.key()} {len(one.value())} {crc32(one.value())}" for one in records]

    def queue():
        return json.loads(ctl(cluster, "group describe workers --format json"))["partitions"][0]

    wait_until("the jobs to be counted", lambda: queue()["jobs"])
    found = queue()
    lines.append(f"group workers has a lag of {found['lag']}, and {found['jobs']['delayed']} delayed jobs")
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap, **ADMIN})
    (settings,) = admin.describe_configs([ConfigResource("topic", "validated")]).values()
    lines.append(f"{VALIDATION} {settings.result(60)[VALIDATION].value}")
    return sorted(lines)
