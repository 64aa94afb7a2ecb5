"""A seeded operator fills disks and replaces a topic, while keyed and transactional producers write. Needs root, to mount small file systems.

After each step, the topic is compared with a plain model: each record once, each key in order, each transaction whole, and no offset changed.
A consumer group and a queue may repeat only what the preview has announced.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from contextlib import closing
from random import Random
from typing import NamedTuple

import pytest
from confluent_kafka import Consumer, KafkaError, ShareConsumer, TopicPartition

from chronik._kafka.client.administration import partitions
from chronik._kafka.client.administration.offsets import list_offsets
from chronik._kafka.client.connection.client import Client, parse_servers
from tests.integration.backup.operator_load import PARTITIONS, TOPIC, Load, Sent, Unit, now_ms
from tests.integration.broker.node.test_full_disks import REMEDIES, is_full, on_small_disks, problems, send_until_full, take_last_byte
from tests.integration.support.buckets import GROUPS, OFTEN
from tests.integration.support.clients import make_topic
from tests.integration.support.commands import administer, ctl
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until

pytestmark = pytest.mark.slow

DISK_MIB = 400
KEEP = "--replace --keep-later"
HEARTBEATS = {f"CHRONIK_KAFKA__GROUP_SHARE_{name}": "200" for name in ("MIN_HEARTBEAT_INTERVAL_MS", "HEARTBEAT_INTERVAL_MS")}


class Backup(NamedTuple):
    """It has the records in `sure`, and perhaps those of the units in `unsure`. `positions`: of the group. `handled`: by the queue."""

    time_ms: int
    sure: set[Sent]
    unsure: set[Unit]
    positions: list[int]
    handled: set[Sent]


def sent(message) -> Sent:
    return Sent(message.key().decode(), int(message.value().split()[1]), message.partition())


class Operator:
    """`offsets`: of all records that a check has seen. `positions`: of the group. `handled`: the jobs that the queue must not get again."""

    def __init__(self, cluster: ProcessCluster, load: Load, seed: int) -> None:
        self.cluster = cluster
        self.nodes = list(cluster.nodes.values())
        self.load = load
        self.random = Random(seed)
        self.reading = Random(f"reading {seed}")  # its use depends on timing, which must not change the steps
        self.offsets: dict[Sent, int] = {}
        self.positions = [0] * PARTITIONS
        self.handled: set[Sent] = set()
        self.unconfirmed: set[Sent] = set()
        self.disk_mib = DISK_MIB
        self.check()
        self.back_up()
        self.check()

    def ctl(self, line: str) -> str:
        return ctl(self.cluster, f"{line} --timeout {WAIT_S}")

    @property
    def present(self) -> set[Sent]:
        return {record for unit in self.load.units for record in unit.present}

    # Steps

    def back_up(self) -> None:
        self.load.wait_for_more()
        finished = [unit for unit in self.load.units if unit.done_ms is not None]
        time_ms = json.loads(self.ctl("backup now --format json"))["time_ms"]
        sure = {record for unit in finished for record in unit.present}
        self.backup = Backup(time_ms, sure, set(self.load.units) - set(finished), list(self.positions), set(self.handled))
        self.load.wait_for_more()

    def delete_records(self) -> None:
        """Some that the backup has, so that they can return."""
        number = self.random.randrange(PARTITIONS)
        offsets = {record: self.offsets[record] for record in self.present & self.offsets.keys() if record.partition == number}
        saved_end = max((offset + 1 for record, offset in offsets.items() if record in self.backup.sure), default=0)
        end = min([saved_end, *(offset for record, offset in offsets.items() if record not in self.backup.sure)])
        with Client(parse_servers(self.cluster.bootstrap), WAIT_S) as client:
            partitions.delete_records(client, TOPIC, {number: end})
        for unit in self.load.units:
            unit.present -= {one for one in unit.records if one.partition == number and self.offsets.get(one, end) < end}
        self.check()
        self.keep_all()

    def keep_all(self) -> None:
        self.finish(self.begin(KEEP))

    def keep_twice(self) -> None:
        self.keep_all()
        self.keep_all()

    def skip_a_span(self, meanwhile: Callable[[], None] | None = None) -> None:
        from_ms = now_ms()
        self.load.wait_for_more()
        span = range(from_ms, now_ms())
        task_id = self.begin(f"{KEEP} --skip-from {span.start} --skip-until {span.stop}", held=meanwhile is not None)
        if meanwhile is not None:
            self.release(task_id, self.random.choice([20_000, 100_000]))
            meanwhile()
            self.release(task_id)
        self.finish(task_id)
        with self.load.resting():
            for unit in self.load.units:
                if unit.dated and unit.dated[0] in span and unit.dated[-1] in span:
                    unit.present = set()
                elif unit.dated.start < span.stop and span.start < unit.dated.stop:
                    unit.unsure = True

    def skip_a_span_with_a_kill(self) -> None:
        self.skip_a_span(lambda: self.restart([self.random.choice(self.nodes)]))

    def keep_nothing(self) -> None:
        """A transaction may then end in both topics, so the producers rest."""
        with self.load.resting():
            self.finish(self.begin("--replace"))
            for unit in self.load.units:
                unit.unsure = unit in self.backup.unsure
                if not unit.unsure:
                    unit.present = set(unit.records) & self.backup.sure
        self.check()
        self.back_up()

    def cancel(self) -> None:
        positions, handled = list(self.positions), set(self.handled)
        task_id = self.begin(KEEP, held=True)
        if self.random.random() < 0.5:
            self.restart([self.random.choice(self.nodes)])
        assert f"{TOPIC} is as before the restore" in self.ctl(f"task cancel {task_id}")
        self.positions, self.handled = positions, handled

    def restart_all(self) -> None:
        self.restart(self.nodes)

    def fill_one_disk(self) -> None:
        """Another program does it."""
        node = self.random.choice(self.nodes)
        take_last_byte(node)
        wait_until("a full disk", lambda: is_full(node))
        self.load.wait_for_more()
        if self.random.random() < 0.5:
            self.restart([node])
        self.check()
        if self.random.random() < 0.5:
            self.enlarge()
            wait_until("room", lambda: not is_full(node))
        (node.directory / "data" / "of-another-program").unlink()
        self.wait_healthy()

    def fill_all_disks(self) -> None:
        make_topic(self.cluster, "orders")
        restores = self.random.random() < 0.6
        if restores:
            self.fill_beside_a_restore()
        else:
            send_until_full(self.cluster, self.nodes)
        self.restart(self.random.sample(self.nodes, self.random.choice([1, 3])))
        remedy = self.random.choice([*REMEDIES, "larger disks"])
        print(f"  restores: {restores}, remedy: {remedy}")
        if remedy in REMEDIES:
            self.ctl(REMEDIES[remedy])
        else:
            self.enlarge()
        wait_until("room", lambda: not any(map(is_full, self.nodes)))
        if remedy != "topic":
            self.ctl(REMEDIES["topic"])
        self.wait_healthy()
        if restores:
            self.finish(self.begin(KEEP))

    # Their parts

    def fill_beside_a_restore(self) -> None:
        """The restore gives way, and another is refused."""
        positions, handled = list(self.positions), set(self.handled)
        task_id = self.begin(KEEP, held=True)
        send_until_full(self.cluster, self.nodes)
        said = ctl(self.cluster, f"task wait {task_id} --timeout {WAIT_S}", code=1)
        assert "the rest does not fit" in said and f"{TOPIC} is as before the restore" in said
        self.positions, self.handled = positions, handled
        assert "does not fit" in ctl(self.cluster, f"backup restore {TOPIC} {KEEP} --yes --timeout {WAIT_S}", code=1)

    def begin(self, flags: str, held: bool = False) -> str:
        """The model takes the positions of the preview, after it has checked them. `held`: the restore makes next to no progress."""
        line = f"backup restore {TOPIC} --at {self.backup.time_ms} {flags} --keep-as replaced --format json"
        rows = json.loads(self.ctl(f"{line} --dry-run"))["changes"]["positions"]
        if "--keep-later" not in flags:
            self.positions, self.handled = list(self.backup.positions), set(self.backup.handled)
        for row in rows if "--keep-later" in flags else ():
            self.expect(row)
        begun = administer(self.cluster, *f"{line} --yes --no-wait {'--throttle 1' if held else ''}".split())
        assert begun.returncode == 0, begun.stderr  # that also has the warnings about jobs
        return json.loads(begun.stdout)["task"]

    def expect(self, row: dict) -> None:
        number, goes_back = row["partition"], row["note"] == "reads again from there"
        lost = [self.offsets[one] for one in self.backup.sure - self.present if one.partition == number]
        if row["group"] == "billing":
            saved = self.backup.positions[number]
            assert goes_back or not any(offset >= saved for offset in lost), f"{row} skips records that return"
            self.positions[number] = min(saved, self.positions[number]) if goes_back else self.positions[number]
            assert row["restored"] == self.positions[number], row
        elif goes_back:
            again = {one for one in self.handled - self.backup.handled if one.partition == number}
            assert all(self.offsets[one] >= row["restored"] for one in again & self.present), row
            self.handled -= again

    def release(self, task_id: str, bytes_per_second: int = 0) -> None:
        def accepted() -> bool:
            status, answer = self.nodes[0].post(f"/admin/tasks/{task_id}/limit", bytes_per_second=bytes_per_second)
            return status == 200 or "not running" in str(answer)

        wait_until("the new limit", accepted)

    def finish(self, task_id: str) -> None:
        self.ctl(f"task wait {task_id}")
        self.ctl("topic delete replaced --yes")
        for unit in self.load.units:
            if unit.done_ms is not None:
                unit.present |= set(unit.records) & self.backup.sure

    def restart(self, nodes: list[NodeProcess]) -> None:
        print(f"  kill -9: {[node.node for node in nodes]}")
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        for node in nodes:
            wait_until(f"node {node.node} to serve", lambda node=node: node.get("/health/ready?exclude=disk_full")[0] == 200)

    def enlarge(self) -> None:
        """All alike, because replication cannot fill a disk that is larger than the others."""
        self.disk_mib += 200
        for node in self.nodes:
            subprocess.run(["mount", "-o", f"remount,size={self.disk_mib}m", node.directory / "data"], check=True)

    def wait_healthy(self) -> None:
        for node in self.nodes:
            wait_until(f"node {node.node} to be healthy", lambda node=node: not problems(node) - {"disk_filling"})

    # Checks

    def check(self) -> None:
        self.load.wait_for_more()
        with self.load.resting(), closing(self.consumer()) as consumer:
            found = self.read_all(consumer)
            self.check_records(found)
            self.check_group(consumer, found)
            self.check_queue()

    def consumer(self) -> Consumer:
        settings = {"group.id": "billing", "enable.partition.eof": True, "enable.auto.commit": False, "fetch.wait.max.ms": 20, "check.crcs": True}
        return Consumer({"bootstrap.servers": self.cluster.bootstrap, "log_level": 0, "isolation.level": "read_committed", **settings})

    def read_all(self, consumer: Consumer) -> list[tuple[Sent, int]]:
        """It begins when no transaction is open. One that hangs fails the wait."""
        wait_until("all markers", lambda: not self.has_open_transaction())
        consumer.assign([TopicPartition(TOPIC, number, -2) for number in range(PARTITIONS)])
        found, ended = [], set()

        def has_all() -> bool:
            for message in consumer.consume(10_000, 0.05):
                if message.error() is None:
                    found.append((sent(message), message.offset()))
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    ended.add(message.partition())
            return len(ended) == PARTITIONS

        wait_until("the end of the topic", has_all)
        return found

    def has_open_transaction(self) -> bool:
        ends = {(TOPIC, number): -1 for number in range(PARTITIONS)}
        with Client(parse_servers(self.cluster.bootstrap), WAIT_S) as client:
            return list_offsets(client, ends, isolation=1) != list_offsets(client, ends)

    def check_records(self, found: list[tuple[Sent, int]]) -> None:
        records = {record for record, _ in found}
        for unit in self.load.units:
            if unit.unsure and not unit.present & records:
                unit.present = set()
            unit.unsure = False
        lost, extra = self.present - records, records - self.present
        assert not lost, "records are lost, or a transaction is torn"
        assert not extra, "records are there that were aborted, skipped or deleted"
        newest: dict[str, int] = {}
        for record, offset in found:
            assert record.number > newest.get(record.key, 0), f"{record} at offset {offset} is repeated, or behind a newer one"
            newest[record.key] = record.number
            assert self.offsets.setdefault(record, offset) == offset, f"{record} has moved"

    def check_group(self, consumer: Consumer, found: list[tuple[Sent, int]]) -> None:
        stored = consumer.committed([TopicPartition(TOPIC, number) for number in range(PARTITIONS)], WAIT_S)
        assert [max(one.offset, 0) for one in stored] == self.positions
        for number, position in enumerate(self.positions):
            ahead = [offset for record, offset in found if record.partition == number and offset >= position]
            self.positions[number] = self.reading.choice(ahead or [position])
        consumer.commit(offsets=[TopicPartition(TOPIC, *one) for one in enumerate(self.positions)], asynchronous=False)

    def check_queue(self) -> None:
        """A preferred leader may return at any time. Locks end with their leader, so a job whose verdict was refused may come again."""
        waiting = self.present - self.handled
        settings = {"bootstrap.servers": self.cluster.bootstrap, "group.id": "workers", "log_level": 0, "fetch.wait.max.ms": 20}
        wrong: list[str] = []
        refused_partitions: set[int] = set()

        def has_all() -> bool:
            jobs = list(worker.poll(0.05))
            for job in jobs:
                if job.error() is not None:
                    wrong.append(f"the queue got {job.error()}")
                elif sent(job) in waiting:
                    waiting.remove(sent(job))
                    self.handled.add(sent(job))
                elif sent(job) not in self.unconfirmed:
                    wrong.append(f"the queue got {sent(job)} at offset {job.offset()}, which is no unfinished job")
            if jobs and not wrong:
                refused = {one.partition for one, error in worker.commit_sync(WAIT_S).items() if error}
                self.unconfirmed |= {sent(job) for job in jobs if job.partition() in refused}
                refused_partitions.update(refused)
            return bool(wrong) or not waiting

        def has_new_leaders() -> bool:
            now = self.leader_epochs()
            return all(now[number] > epochs[number] for number in refused_partitions)

        epochs = self.leader_epochs()
        with closing(ShareConsumer(settings)) as worker:
            worker.subscribe([TOPIC])
            wait_until("the jobs", has_all)
        assert not wrong
        wait_until("a change of leader that explains each refused verdict", has_new_leaders)

    def leader_epochs(self) -> dict[int, int]:
        with Client(parse_servers(self.cluster.bootstrap), WAIT_S) as client:
            return {one.partition_index: one.leader_epoch for one in client.topic(TOPIC).partitions}


SHORT = ["back_up", "delete_records", "keep_twice", "skip_a_span_with_a_kill", "fill_all_disks"]
ALL = [*SHORT, "back_up", "keep_all", "skip_a_span", "keep_nothing", "cancel", "restart_all", "fill_one_disk", "fill_all_disks"]


def operate(directory, seed: int, steps: list[str]) -> None:
    bucket = {"CHRONIK_REMOTE_URL": f"file://{directory}/bucket", "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h"}
    with on_small_disks(directory, [DISK_MIB] * 3, GROUPS | OFTEN | HEARTBEATS | bucket) as cluster:
        make_topic(cluster, TOPIC, PARTITIONS, settings={"segment.bytes": "1048576"})
        ctl(cluster, "config set group workers share.auto.offset.reset=earliest share.isolation.level=read_committed")
        with Load(cluster, seed) as load:
            operator = Operator(cluster, load, seed)
            for step in operator.random.sample(steps, len(steps)):
                print(f"{now_ms()}: {step}")
                getattr(operator, step)()
                operator.check()
            print(f"{now_ms()}: {len(operator.offsets)} records were compared")


def test_records_equal_the_model_after_full_disks_and_replacements(tmp_path):
    operate(tmp_path, 1, SHORT)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2, 6))
def test_all_kinds_of_steps(tmp_path, seed):
    operate(tmp_path, seed, ALL)
