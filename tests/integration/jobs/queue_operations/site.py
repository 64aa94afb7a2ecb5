"""The real things of one seed: a node with a bucket, and the process of the workers. The node changes with a move or a restore of the cluster."""

import functools
import json
import os
import sys
import time
from collections import defaultdict
from contextlib import closing

import msgspec
import pytest
import typer
from confluent_kafka import ShareConsumer
from typer.testing import CliRunner

from broker.partition.shares import PackedProgress, Progress
from chronik._jobs.client.listing import JobListing
from chronik._jobs.client.pausing import paused_topics
from chronik._jobs.client.requests import ask
from chronik._jobs.client.unfinished import Selection
from chronik._jobs.delays import DELIVER_AT
from chronik._jobs.queries import END, JobQuery
from chronik._jobs.record_ids import ID_HEADER
from chronik._kafka.client.administration import groups
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from chronik._kafka.client.consuming.reader import Reader
from chronik._kafka.client.errors import ignoring
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from cli.ctl.app import app
from tests.integration.jobs.queue_operations.checks import POLL_S, wait_for_agreement
from tests.integration.support.clients import disk_bytes
from tests.integration.support.commands import addresses
from tests.integration.support.jobs import client_of
from tests.support import forks
from tests.support.conditions import WAIT_S
from tests.support.forks.process import Fork
from tests.support.processes import ROOT, ProcessCluster, wait_until

MONTH_MS = 30 * 86_400_000
JOBS_MAX = 1000
BALLAST = "ballast"
BALLAST_JOBS = 16
BALLAST_BYTES = 64 << 10
FULL_DISK_BYTES = 40 << 20
"""This is less than the reserve of a node, but enough to write a segment again."""
SETTINGS = {
    "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_KAFKA__LOG_CLEANER_BACKOFF_MS": "200",
    "CHRONIK_KAFKA__LOG_RETENTION_CHECK_INTERVAL_MS": "200",
    "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h",
}


@functools.cache
def _parser():
    """`commands.ctl` builds it for each command, which would take most of a seed's CPU time."""
    return typer.main.get_command(app)


def now_ms():
    return int(1000 * time.time())


def a_new_millisecond():
    """Return a time after all that has happened, and before all that will."""
    moment_ms = now_ms() + 1
    wait_until("a later time", lambda: now_ms() > moment_ms)
    return moment_ms


def _unfinished(client, group, topic, partition, letters):
    position = ask(client, group, JobQuery(topic, partition, END - 1, spans_max=0, letters=letters, position=True)).position
    progress = msgspec.msgpack.decode(position, type=PackedProgress).unpack() if position else Progress(0)
    end = list_offsets(client, {(topic, partition): LATEST})[topic, partition]
    return [offset for run in progress.runs for offset in range(run.first, run.stop)] + list(range(progress.end_offset, end))


class Site:
    """A context manager, which ends all its processes."""

    def __init__(self, folder):
        self.folder = folder
        self.cluster = None
        self.commands = []
        """The history for the report of a failure."""
        self._clusters = []
        self._workers = None
        (folder / "mended").mkdir(parents=True)
        (folder / "calls").touch()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        if self._workers is not None:
            self._workers.kill()
            self._workers.wait()
        for cluster in self._clusters:
            cluster.stop()

    def start_node(self, *flags):
        """Start an empty node with an empty bucket. All further steps use it."""
        home = self.folder / f"cluster-{len(self._clusters)}"
        (home / "bucket").mkdir(parents=True)
        self.cluster = ProcessCluster(home, 1, SETTINGS | {"CHRONIK_REMOTE_URL": (home / "bucket").as_uri()}, faulty_disks=True)
        self._clusters.append(self.cluster)
        self.cluster.nodes[1].faults(skip_fsync=True)
        self.cluster.nodes[1].flags = list(flags)
        self.cluster.start()

    @property
    def bucket(self):
        return self.cluster.nodes[1].environment["CHRONIK_REMOTE_URL"]

    def client(self):
        """A new one knows no topic that has been replaced since."""
        return client_of(self.cluster)

    def fill_disk(self, topic):
        """It first waits for the topic's ballast to reach a segment. The node notices the lack of room when it writes another topic."""
        wait_until("the ballast on the disk", lambda: disk_bytes(self.cluster.nodes[1], topic) > BALLAST_JOBS * BALLAST_BYTES // 2)
        self.run("topic create filler --config segment.ms=1")
        self.cluster.nodes[1].faults(skip_fsync=True, free_bytes=FULL_DISK_BYTES)
        with self.client() as client, Producer(client) as producer:

            def difference():
                producer.send("filler", [Record(0, now_ms(), None, b"x", [])])
                return None if self._is_disk_full() else "the disk is not full"

            wait_for_agreement(difference)

    def free_disk(self):
        self.cluster.nodes[1].faults(skip_fsync=True)
        wait_for_agreement(lambda: self._is_disk_full() and "the disk is still full")
        self.run("topic delete filler --yes")

    def _is_disk_full(self):
        return "chronik_wal_disk_full 1.0" in self.cluster.nodes[1].get("/metrics")[1]

    def surprises(self):
        return [line for cluster in self._clusters for line in cluster.surprises()]

    def start_workers(self):
        variables = forks.environment() | {"CHRONIK_URL": f"chronik://{self.cluster.bootstrap}", "SITE_FOLDER": str(self.folder)}
        command = ["chronik", "run", f"{__package__}.application"]
        with open(os.devnull, "rb") as nothing, open(self.folder / "workers.log", "ab") as log:
            self._workers = Fork(forks.address(), command, str(ROOT), variables, [nothing.fileno(), log.fileno(), log.fileno()])
        self.commands.append("(the workers start)")

    def stop_workers(self):
        self._workers.terminate()
        assert self._workers.wait(WAIT_S) == 0
        self._workers = None
        with self.client() as client:
            wait_until("groups without members", lambda: all(row["state"] == "Empty" for row in groups.all_groups(client)[0]))
        self.commands.append("(the workers have stopped)")

    def run(self, line, codes=(0,)):
        """Run a command, and return what it prints."""
        self.commands.append(f"chronik {line}")
        with CliRunner().isolation(env=addresses(self.cluster)) as (_, _, both_streams):
            with pytest.raises(SystemExit) as ended:
                _parser().main([*line.split(), "--timeout", str(WAIT_S)], "chronik")
            sys.stdout.flush()
            sys.stderr.flush()
            output = both_streams.getvalue().decode()
        assert ended.value.code in codes, f"exit {ended.value.code}: {line}\n{output}"
        return output

    def send(self, topic, record, has_id):
        """Without an id, it is the record of a plain Kafka producer."""
        headers = [(ID_HEADER, record.name.encode())] if has_id else []
        if record.name.startswith(BALLAST):
            headers.append(("padding", os.urandom(BALLAST_BYTES)))
        if record.is_delayed:
            headers.append((DELIVER_AT, b"%d" % (now_ms() + MONTH_MS)))
        with self.client() as client, Producer(client, is_idempotent=False) as producer:
            producer.write(topic, [Record(0, now_ms(), record.key.encode(), record.name.encode(), headers)], [record.partition])
        self.commands.append(f"(send {record.name} with key {record.key} to {topic}-{record.partition})")

    def mend(self, name):
        """Let a slow job end, or a bad one succeed."""
        (self.folder / "mended" / name).touch()
        self.commands.append(f"(mend {name})")

    def visit(self, group, topic, partition):
        """A new share group of another client gets a record of this partition, and leaves."""
        self.run(f"config set group {group} share.auto.offset.reset=earliest")
        with closing(ShareConsumer({"bootstrap.servers": self.cluster.bootstrap, "group.id": group, "log_level": 0})) as consumer:
            consumer.subscribe([topic])

            def difference():
                has_record = any(not message.error() and message.partition() == partition for message in consumer.poll(POLL_S))
                return None if has_record else f"shut out: group {group} gets no record"

            wait_for_agreement(difference)

    def delete_groups(self, names):
        """Some have expired already."""
        with self.client() as client:
            for name in names:
                with ignoring(ErrorCode.GROUP_ID_NOT_FOUND):
                    groups.delete(client, name)

    def jobs(self, group):
        """Return the rows of `chronik jobs`, without those of a replaced topic, which no worker gets."""
        with self.client() as client, ignoring(ErrorCode.GROUP_ID_NOT_FOUND):
            rows = JobListing(client, group, Selection()).page(JOBS_MAX).rows
            return [row for row in rows if not row.facts.topic.endswith("-replaced")]
        return []

    def records(self, topic):
        """Return the partition and the value of each record."""
        with self.client() as client:
            numbers = list(range(len(client.topic(topic).partitions)))
            found = Reader(client, topic, numbers).read(dict.fromkeys(numbers, 0), follow=False)
            return [(number, record.value.decode()) for records in found for number, record in records]

    def has_copied(self, source, queue):
        """`mirror status` compares only what has ended. This compares the unfinished jobs, the open letters and the pause."""
        places = [(queue.topic, number, False) for number in range(queue.partitions)] + [(f"dlq.{queue.group}", 0, True)]

        def state(cluster):
            with client_of(cluster) as client:
                return [_unfinished(client, queue.group, *place) for place in places], paused_topics(client, queue.group)

        return state(self.cluster) == state(source)

    def calls(self):
        """Return the events of each key of each group, and the ids that each job has had."""
        events = defaultdict(list)
        ids = defaultdict(set)
        *lines, _unfinished = (self.folder / "calls").read_text().split("\n")
        for group, partition, key, event, name, attempt, record_id in map(json.loads, lines):
            events[group, partition, key].append((event, name, attempt))
            ids[name].add(record_id)
        return events, ids
