"""Random sequences of restarts, restores and forced recoveries under clients that keep running, against a plain model (docs/adr/0157).

The model is a list of values for each topic and an offset for each group. An archive or a backup saves a copy of it, and a restore puts that back.
"""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
from collections import defaultdict
from collections.abc import Sequence
from contextlib import ExitStack, closing
from copy import deepcopy
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from random import Random

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

import chronik
from broker.io.seal import SEAL_FILE, Seal, read_provenance
from chronik._kafka.protocol._generated.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from tests.integration.support.clients import QUIET, make_topic
from tests.integration.support.commands import ctl
from tests.integration.support.nodes import get, in_sync
from tests.integration.support.surviving import ClientFailedError, SurvivingProducer
from tests.support import forks
from tests.support.conditions import WAIT_S
from tests.support.processes import NodeProcess, ProcessCluster, wait_until
from tests.support.wire import Wire

ORDERS = "orders"


@dataclass
class Model:
    """The committed values of each topic, and the committed offset of each group."""

    values: dict[str, list[bytes]] = field(default_factory=lambda: defaultdict(list))
    offsets: dict[str, int] = field(default_factory=dict)


class Bank:
    """A transactional application. A transfer has a debit, a credit and an offset, in any order, and then its commit.

    `may_fail`: the cluster has gone back or may have, and no transfer has failed since. `has_lost`: it has gone back.
    """

    def __init__(self, kind: type[SurvivingProducer], history: History) -> None:
        self.name = kind.__name__.lower()
        self.topics = (f"debits-{self.name}", f"credits-{self.name}")
        self.may_fail = self.has_lost = False
        self._kind = kind
        self._history = history
        self._steps: list[str] = []
        self._number = 0
        for topic in self.topics:
            make_topic(history.cluster, topic, replicas=len(history.cluster.nodes))
        self._producer = kind(history.cluster.bootstrap, self.name)

    def step(self) -> bool:
        """Take the next step of a transfer. Returns whether it has committed."""
        if not self._steps:
            self._number += 1
            self._steps = [*self._history.random.sample([*self.topics, "send_offset"], 3), "commit"]
            self._producer.begin()
        step = self._steps.pop(0)
        self._history.trace.append(f"{self.name} {self._number}: {step}")
        try:
            self._take(step)
        except ClientFailedError as error:
            self._history.trace.append(f"{self.name} {self._number} failed: {error}")
            assert self.may_fail, "a transaction has failed without a reason"
            self._recover(step)
            return False
        if step == "commit":
            self._note_commit()
        return step == "commit"

    def close(self) -> None:
        self._producer.close()

    def _take(self, step: str) -> None:
        if step == "commit":
            self._producer.commit()
        elif step == "send_offset":
            self._producer.send_offset(self.name, ORDERS, self._number)
        else:
            self._producer.send(step, b"%d" % self._number)

    def _recover(self, step: str) -> None:
        if step in self._kind.fatal_steps:
            assert self.has_lost, "an outage without a loss has ended the producer"
            self._producer.close()
            self._producer = self._kind(self._history.cluster.bootstrap, self.name)
        else:
            self._producer.abort()
        self._steps = []
        self.may_fail = self.has_lost = False

    def _note_commit(self) -> None:
        history = self._history
        for topic in self.topics:
            history.model.values[topic].append(b"%d" % self._number)
            history.check_topic(topic)
        history.model.offsets[self.name] = self._number
        history.check_offset(self.name)
        self.may_fail = self.has_lost = False


class History:
    """A cluster, its running clients and its model. The methods `restart` to `force_recovery` are the events."""

    def __init__(self, cluster: ProcessCluster, directory: Path, seed: int, stack: ExitStack, kinds: Sequence[type[SurvivingProducer]]) -> None:
        self.cluster = cluster
        self.random = Random(seed)
        self.model = Model()
        self.trace: list[str] = []
        self._directory = directory
        self._archives: list[Model] = []
        self._backups: list[tuple[datetime, Model]] = []
        self._orders = 0
        self._seen: dict[tuple[int, int], bytes] = {}
        make_topic(cluster, ORDERS, replicas=len(cluster.nodes))
        self._writers = [stack.enter_context(closing(kind(cluster.bootstrap, None))) for kind in kinds]
        self._banks = [stack.enter_context(closing(Bank(kind, self))) for kind in kinds]
        self._reader = stack.enter_context(closing(self._consumer("reader")))
        self._reader.assign([TopicPartition(ORDERS, 0, OFFSET_BEGINNING)])

    def run(self, events: int) -> None:
        """Save an archive and a backup, then take random events. The clients work between all of them."""
        losses = [self.go_back, self.restore, self.force_recovery]
        drawn = [self.random.choice(losses) for _ in range(events // 2)]
        drawn += [self.random.choice([self.restart, self.kill, self.boot, self.archive, self.back_up]) for _ in range(events - len(drawn))]
        self.random.shuffle(drawn)
        try:
            for event in (*self.random.sample([self.archive, self.back_up], 2), *drawn):
                self._work()
                self.trace.append(f"--- {event.__name__}")
                event()
            self._work()
            for bank in self._banks:
                while not bank.step():
                    pass
        except (AssertionError, ClientFailedError, TimeoutError) as error:
            error.add_note("\n".join([*self.trace, self.cluster.log_tails(15)]))
            raise

    def _work(self) -> None:
        for bank in self._banks:
            for _ in range(self.random.randrange(9)):
                bank.step()
        written = []
        for writer in self._writers:
            for _ in range(self.random.randrange(1, 3)):
                self._orders += 1
                written.append(b"%d" % self._orders)
                writer.send(ORDERS, written[-1])
        self.model.values[ORDERS] += written
        self.check_topic(ORDERS)
        self._read(written)

    def _read(self, values: list[bytes]) -> None:
        """The running consumer must get these new values, and no leader epoch and offset may ever name two values."""
        missing = set(values)
        places: list[tuple[tuple[int, int], bytes]] = []

        def has_all() -> bool:
            for record in self._reader.consume(100, 0.05):
                if record.error() is None:
                    places.append(((record.leader_epoch(), record.offset()), record.value()))
                    missing.discard(record.value())
            return not missing

        wait_until(f"the running consumer to read {values}", has_all)
        for place, value in places:
            assert self._seen.setdefault(place, value) == value, f"epoch and offset {place} have a second meaning"

    def check_topic(self, topic: str) -> None:
        reader, expected = chronik.Topic(topic, bytes, url=f"chronik://{self.cluster.bootstrap}"), self.model.values[topic]
        wait_until(f"{expected[-1]!r} in {topic}", lambda: expected[-1] in [record.value for record in reader.read()])
        assert [record.value for record in reader.read()] == expected, topic

    def check_offset(self, group: str) -> None:
        with closing(self._consumer(group)) as consumer:
            assert consumer.committed([TopicPartition(ORDERS, 0)], WAIT_S)[0].offset == self.model.offsets[group]

    def _consumer(self, group: str) -> Consumer:
        settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False, "fetch.wait.max.ms": 50}
        return Consumer({"bootstrap.servers": self.cluster.bootstrap, **QUIET, **settings})

    def restart(self) -> None:
        self._terminate()
        self._start_again()

    def kill(self) -> None:
        self.cluster.stop()
        self._start_again()

    def boot(self) -> None:
        """A power cut, after which nothing proves that the disks are the same."""
        self.cluster.stop()
        for node in self.cluster.nodes.values():
            (_data(node) / SEAL_FILE).unlink()
        self._start_again()

    def archive(self) -> None:
        self._wait_quiet()
        self._terminate()
        for node in self.cluster.nodes.values():
            shutil.copytree(_data(node), node.directory / f"archive-{len(self._archives)}")
        self._archives.append(deepcopy(self.model))
        self._start_again()

    def back_up(self) -> None:
        self._wait_quiet()
        ctl(self.cluster, "backup now")
        self._backups.append((datetime.now(UTC), deepcopy(self.model)))

    def go_back(self) -> None:
        """Put all disks back to any archive, also to one from a history that was left."""
        self._unpack(list(self.cluster.nodes.values()))
        self.cluster.start()
        self._take_bucket()

    def restore(self) -> None:
        time, saved = self.random.choice(self._backups)
        self._lose_disks(saved)
        for node in self.cluster.nodes.values():
            node.flags = ["--restore-from", node.environment["CHRONIK_REMOTE_URL"], "--restore-at", time.isoformat(), "--take-over"]
        self.cluster.start()
        for node in self.cluster.nodes.values():
            node.flags = []

    def force_recovery(self) -> None:
        """Continue with an archive of the first node, which lacks all that came later. The other nodes join with empty disks."""
        survivor, *others = self.cluster.nodes.values()
        self._unpack([survivor])
        members = json.dumps({"voters": [survivor.node], "learners": []})
        flags = ("--node-id", str(survivor.node), "--members", members, "--data-dir", str(_data(survivor)), "--yes")
        done = subprocess.run(
            [*forks.command("chronik-server"), "admin", "force-membership", *flags],
            capture_output=True,
            text=True,
            check=False,
            env=forks.environment(),
        )
        assert done.returncode == 0, done.stderr
        survivor.start()
        survivor.wait_ready()
        for node in others:
            node.start()
        self.cluster.wait_ready()
        self._take_bucket()

    def _take_bucket(self) -> None:
        ctl(self.cluster, "remote take-over --yes")

    def _unpack(self, nodes: list[NodeProcess]) -> None:
        number = self.random.randrange(len(self._archives))
        self._lose_disks(self._archives[number])
        for node in nodes:
            shutil.copytree(node.directory / f"archive-{number}", _data(node))

    def _lose_disks(self, remaining: Model) -> None:
        self.cluster.stop()
        for node in self.cluster.nodes.values():
            shutil.rmtree(_data(node))
        self.model = deepcopy(remaining)
        for bank in self._banks:
            bank.may_fail = bank.has_lost = True

    def _terminate(self) -> None:
        for node in self.cluster.nodes.values():
            node.send(signal.SIGTERM)
        for node in self.cluster.nodes.values():
            assert node.process is not None
            node.process.wait(WAIT_S)

    def _start_again(self) -> None:
        """Start with the same disks. Where the file system proves that, no transaction may fail."""
        is_proven = all(read_provenance(str(_data(node))).seal is Seal.INTACT for node in self.cluster.nodes.values())
        for bank in self._banks:
            bank.may_fail |= not is_proven
        self.cluster.start()

    def _wait_quiet(self) -> None:
        """Wait until no transaction lacks its markers, and the first node has all that the model has."""
        nodes = self.cluster.nodes.values()

        def is_completing(node: NodeProcess) -> bool:
            request = ListTransactionsRequest(state_filters=["PrepareCommit", "PrepareAbort"])
            with Wire(node.kafka) as wire:
                answer = wire.send(request, ListTransactionsResponse, 0)
            return bool(answer.error_code or answer.transaction_states)

        def is_replicated(topic: str, partition: int, replicas: list[int]) -> bool:
            states = [get(self.cluster.nodes[node], f"/admin/raft/state?topic={topic}&partition={partition}") for node in replicas]
            return len({state["log"]["last_index"] for state in states}) == 1

        def are_all_replicated() -> bool:
            return all(
                is_replicated(row["topic"], row["partition"], row["replicas"]) for row in get(self.cluster.nodes[1], "/admin/cluster/partitions")
            )

        wait_until("replicas in sync", lambda: in_sync(self.cluster))
        wait_until("all markers", lambda: not any(map(is_completing, nodes)))
        wait_until("equal logs", are_all_replicated)


def run_history(directory: Path, seed: int, nodes: int, events: int, kinds: Sequence[type[SurvivingProducer]]) -> list[str]:
    """Run one history on a cluster of its own, and return its steps. Raises AssertionError with them if it differs from the model."""
    environment = {
        "CHRONIK_KAFKA__OFFSETS_TOPIC_NUM_PARTITIONS": "1",
        "CHRONIK_KAFKA__TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1",
        "CHRONIK_REMOTE_URL": (directory / "bucket").as_uri(),
        "CHRONIK_REMOTE_BACKUP_INTERVAL": "1h",
    }
    with ProcessCluster(directory, nodes, environment) as cluster, ExitStack() as stack:
        history = History(cluster, directory, seed, stack, kinds)
        history.run(events)
        assert cluster.surprises() == []
    return history.trace


def _data(node: NodeProcess) -> Path:
    return node.directory / "data"
