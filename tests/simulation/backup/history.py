"""The workload `history`: an operator writes, deletes, changes settings and kills nodes, and replaces the cluster by any of its kept backups.

The model is the moment of each backup: what it restored when it appeared, which the workload `backup` compares with what the clients were told.
Every kept backup must restore that moment later on, and must be kept for as long as its cluster has promised.
"""

import re
from contextlib import closing
from dataclasses import replace
from unittest.mock import patch

import msgspec

from broker.backup.archive import DATA, BackupError
from broker.backup.restore.cluster.filling import End, Filling, Source
from broker.backup.restore.cluster.metadata import first_term, new_image, take_over, write_metadata
from broker.backup.restore.cluster.placing import Seat
from broker.metadata.builder import image_records
from broker.metadata.joining.identity import IdentityStore, as_member, new_identity
from broker.metadata.levels import AUTOMATIC_MAX, RELEASE_0_3, RELEASE_0_4
from broker.metadata.records import encode_records
from broker.node.parts import backups as node_part
from broker.node.parts.backups import BEHIND, Made
from broker.remote.bucket import MissingObject
from broker.remote.spans import unpack_index
from raft.core.replica_id import replica_of
from tests.simulation.backup.backup import SETTINGS, Backup
from tests.simulation.backup.ledger_job import LEDGER, LedgerJob
from tests.simulation.invariants import Broken
from tests.simulation.scheduler import SECOND_US
from tests.simulation.whole.cluster import TOPICS
from tests.simulation.whole.process import config_of
from tests.support.buckets import access_to
from tests.support.restored import restored
from wal.logs.directory import mark_for_ranges
from wal.logs.store import WalStore

SCENES = ("wrong_restore", "random_steps", "emptied", "random_steps")
KEEP_MS = 16_000
SHORT_KEEP_MS = 4_000
LABEL = "max.message.bytes"
"""The setting that the operator changes."""


def moment_of(found):
    settings = {name: topic.configs for name, topic in found.image.topics.items()}
    return found.records, found.starts, found.offsets, settings


class History(Backup):
    """`moments`: by number. `promised_ms`: by number, until when a backup from before a takeover stays. `changes`: times and values of LABEL."""

    def __init__(self, seed, scene=""):
        super().__init__(seed, scene or SCENES[seed % len(SCENES)], keep_ms=KEEP_MS)
        self.moments = {}
        self.promised_ms = {}
        self.changes = []
        self.erased = []
        self.began_ms = 0

    # Scenes

    def wrong_restore(self):
        """A cluster with a short backup_keep goes back too far, and uses the offsets again. Then the restore is repeated, to the newest time."""
        self._end_faults()
        self._prepare()
        self._wait_released("moved")
        early = self._back_up_now()
        self._pass(3)
        self._delete_records()
        self._remake()
        late = self._back_up_now()
        self._pass(2)
        self._check_kept()
        self._replace_cluster(early, SHORT_KEEP_MS)
        self._delete_records()
        self._pass(9)
        self._check_kept()
        abandoned = self._tiered_names(self.archive.newest())
        self._replace_cluster(late, SHORT_KEEP_MS)
        abandoned -= self._tiered_names(self.archive.manifest(late.number))
        self._check_erased(abandoned)

    def random_steps(self):
        self._prepare()
        self.jobs = [LedgerJob(self.cluster, 0)]
        self._wait_saved()
        steps = [self._delete_records, self._remake, self._change_setting, self._back_up_now, lambda: self._kill_for(4)]
        for _ in range(2):
            for step in self.random.sample(steps, 4):
                step()
                self._pass(self.random.randrange(1, 4))
            self._check_kept()
            whole = [one for one in self.archive.backups() if self._has_all_topics(one.number)]
            self._replace_cluster(self.random.choice(whole), self.random.choice((KEEP_MS, SHORT_KEEP_MS)))
        self._check_kept()
        self._end_faults()
        self._check_erased(set())

    def emptied(self):
        """Somebody empties the prefix, with the only copy of some tiered records."""
        self._end_faults()
        self._prepare()
        self._wait_released("moved")
        self._back_up_now()
        self.cluster.topics["moved"][0].paused = True
        self._pass(3)
        self._check_new = lambda: None  # no backup restores for a while
        tiered = {name: data for name, data in self.bucket.objects.items() if name.startswith("topics/")}
        self.bucket.objects.clear()
        self._pass(2 * self.limits.backup.probe_ms // 1000 + self.limits.lease_ms // 1000)
        statuses = [one.member.backups.status() for one in self._serving()]
        if not any("tiered object" in text for text in self._reports(BEHIND)) or any(one and one["age_ms"] is not None for one in statuses):
            raise Broken(f"FalseStatus: the prefix was emptied, and the nodes say {statuses}")
        if not self._ask_for_backup().error:
            raise Broken("FalseStatus: a backup without its tiered objects counts as complete")
        self.bucket.objects.update(tiered)
        self._wait("health", lambda: not self._reports(BEHIND))
        self._check_newest()

    def unfinalized(self):
        """The cluster is upgraded from 0.2.0 in two steps. Health must not wait for backups that wait for the first of them."""
        self._end_faults()
        level = AUTOMATIC_MAX
        with patch.object(node_part, "is_finalized", lambda _, wanted: level >= wanted):
            self._pass(20)
            (status,) = filter(None, (one.member.backups.status() for one in self._serving()))
            if self._reports(BEHIND) or "finalize" not in status["problem"] or "finalize" not in self._ask_for_backup().error:
                raise Broken(f"FalseStatus: {status} and {self._reports(BEHIND)} before finalize")
            for level in (RELEASE_0_3, RELEASE_0_4):
                self._back_up_now()
                (status,) = filter(None, (one.member.backups.status() for one in self._serving()))
                if self._reports(BEHIND) or status["problem"] or ("0.3.0" in status["note"]) != (level < RELEASE_0_4):
                    raise Broken(f"FalseStatus: {status} at level {level}")

    # Steps

    def _ask_for_backup(self):
        answers = []

        async def ask(process):
            answer = await process.member.backups.make_now(0, msgspec.msgpack.encode(5_000))
            return msgspec.msgpack.decode(answer, type=Made | None)

        def answered(made):
            if made is None:
                self.scheduler.at(SECOND_US // 10, lambda: self.cluster.administrator.ask(ask, answered))
            else:
                answers.append(made)

        answered(None)
        self._wait("the controller", lambda: answers)
        return answers[0]

    def _back_up_now(self):
        asked_ms = self.now_ms
        made = self._ask_for_backup()
        if made.error:
            if not self.bucket.failure_rate:
                raise Broken(f"NoBackup: {made.error}")
        elif made.time_ms < asked_ms or self.archive.manifest(made.number).time_ms != made.time_ms:
            raise Broken(f"OldBackup: {made} was asked for at {asked_ms}")
        return made

    def _delete_records(self):
        (producer,) = self.cluster.topics["moved"]
        offset = producer.history.deleted_below = max(producer.history.acknowledged_end - 1, producer.history.deleted_below)

        def deleted():
            process = self.cluster.leader_for_clients(producer.group)
            partition = process.partitions.get(producer.group) if process is not None and process.serving else None
            if partition is not None and partition.log_start_offset < offset:
                process.clock.run(lambda: partition.advance_log_start(offset, lambda *_: None))
            return partition is not None and partition.log_start_offset >= offset

        self._wait("DeleteRecords", deleted)

    def _remake(self):
        self.erased += self.cluster.topics["remade"]
        self._remove("remade")
        self.cluster.administrator.create("remade", 1)
        self._wait("the new topic", lambda: "remade" in self.cluster.topics and "remade" in self._image().topics)
        self._configure({"remade": SETTINGS["remade"]})

    def _change_setting(self):
        value = str(1_000_000 + self.now_ms % 1_000_000)
        self._configure({"both": {LABEL: value}})
        self.changes.append((self.now_ms, value))

    def _has_all_topics(self, number):
        return number in self.moments and {*TOPICS, LEDGER} <= self.moments[number][3].keys()

    def _replace_cluster(self, backup, keep_ms):
        """All disks are lost, and the new cluster takes the prefix over. The clients begin again with what it has."""
        cluster = self.cluster
        self.kill_until_us = 0
        self.scheduler.after_event = None  # the new cluster has forgotten committed entries
        for process in cluster.nodes.values():
            process.crash("all")
            process.replace_disk()
        self._check_new()
        manifest = self.archive.at(backup.time_ms)
        found = restored(self.archive, manifest)
        self._restore(manifest)
        self.promised_ms |= {one.number: self.now_ms + self.remote.backup_keep_ms for one in self.archive.backups() if one.time_ms > self.began_ms}
        self.began_ms = self.now_ms
        self.remote = replace(self.remote, backup_keep_ms=keep_ms)
        self.counts["taken_over"] += 1
        self.counts["went_back"] += manifest.number < self.archive.newest().number
        jobs = self.jobs
        self._stop_clients()
        for process in cluster.nodes.values():
            process.start()
        self._wait("all nodes", lambda: all(one.serving for one in cluster.nodes.values()))
        self._start_clients(found, jobs)
        self._wait_saved()

    def _restore(self, manifest):
        """What `--restore-from` with `--take-over` does on node 1. The other nodes join it."""
        process, bucket = self.cluster.nodes[1], self.bucket.without_faults()
        bucket.url = self.bucket.url
        cluster_id, token, directory_id = (self.random.randbytes(16).hex() for _ in range(3))
        newest = self.archive.newest()
        claim = take_over(bucket, manifest.origin, cluster_id, token, "the restore")
        image = new_image(manifest, newest, bucket.url, cluster_id, [Seat(node, restores=node == 1) for node in self.cluster.nodes], self.now_ms)
        source = Source(self.archive, access_to(bucket), manifest, image, first_term(manifest, newest, self.now_ms))
        config = process.configure(config_of(1, self.cluster.seeds, False, process.budget_bytes))
        with closing(WalStore.open(process.files, "data", process.settings, wall_ms=lambda: self.now_ms)) as store:
            mark_for_ranges(process.files, "data")
            store.access.ranges = True
            filling = Filling(source, store, config, set(), lambda _: None)
            filling.groups({one.group: End(one.next_offset, one.is_short) for one in filling.records()})
            write_metadata(store, encode_records([*image_records(image), claim]), [replica_of(1)], [])
        identity = msgspec.structs.replace(as_member(new_identity(1, directory_id)), cluster_id=cluster_id, generation=0)
        IdentityStore(process.files, "data").save(identity)

    def _stop_clients(self):
        for name in TOPICS:
            self.cluster.forget(name)
        for job in self.jobs:
            job.stopped = True
        self.jobs = []
        self.producers.clear()
        self.ends.clear()
        self.changes.clear()

    def _start_clients(self, found, jobs):
        cluster = self.cluster
        for name in TOPICS:
            topic_id = found.image.topics[name].topic_id
            cluster.deleted.discard(topic_id)
            self.erased = [one for one in self.erased if one.topic_id != topic_id]
            cluster.produce(name, topic_id, 1)
            (producer,) = cluster.topics[name]
            producer.history.deleted_below = found.starts[producer.group]
            for offset, value in found.records[producer.group].items():
                producer.history.acknowledge(offset, [value])
        for before in jobs:
            values = found.records[found.image.topics[LEDGER].partitions[0].group_id].values()
            job = LedgerJob(cluster, before.number)
            job.count = before.count
            job.committed = {int(value.partition(b":")[2]): 0 for value in values}
            job.asked = set(job.committed)
            self.jobs.append(job)

    # Checks

    def _check_newest(self):
        manifest, found = super()._check_newest()
        self.moments[manifest.number] = moment_of(found)
        changed = [value for time_ms, value in self.changes if time_ms < manifest.time_ms]
        if changed and int(found.image.topics["both"].configs.get(LABEL, 0)) < int(changed[-1]):
            raise Broken(f"LostSetting: backup {manifest.number} lacks {LABEL}={changed[-1]}")
        self._check_promises(manifest)

    def _check_promises(self, newest):
        backups = self.archive.backups()
        gone = {number for number, until_ms in self.promised_ms.items() if self.now_ms < until_ms} - {one.number for one in backups}
        if gone:
            raise Broken(f"Shortened: backups {sorted(gone)} from before the takeover are gone")
        period_ms = self.limits.backup.kept_ms
        begins_period = len(backups) > 1 and backups[-2].time_ms // period_ms != newest.time_ms // period_ms
        pieces = [piece for group, chain in newest.chains.items() if group not in newest.stale for piece in chain.all_pieces()]
        if begins_period and len({piece.name for piece in pieces}) < len(pieces):
            raise Broken(f"NotSettled: pieces of backup {newest.number} share an object")
        reach_ms = max(newest.time_ms - newest.keep_ms, newest.history_ms)
        if backups[0].time_ms > reach_ms:
            raise Broken(f"Shortened: the backups reach back to {backups[0].time_ms}, not to {reach_ms}")

    def _check_kept(self):
        self._check_new()
        for backup in self.archive.backups():
            try:
                found = restored(self.archive, self.archive.at(backup.time_ms))
            except (BackupError, MissingObject) as error:
                raise Broken(f"NotRestored: backup {backup.number}: {error}") from None
            self.counts["restored_later"] += 1
            if self.moments.setdefault(backup.number, moment_of(found)) != moment_of(found):
                raise Broken(f"OtherMoment: backup {backup.number} restores something else than at first")

    def _tiered_names(self, manifest):
        names = set()
        spans = [(span, chain.log_start_offset) for chain in manifest.chains.values() for span in chain.spans or ()]
        while spans:
            span, start = spans.pop()
            if span.end_offset > start:
                names.add(span.name)
                children = unpack_index(self.archive.bucket.get(span.name, span.position, span.position + span.length)) if span.level > 1 else ()
                spans += [(child, start) for child in children]
        return names

    def _check_erased(self, abandoned):
        """In the end, the bucket has nothing of deleted topics, of earlier histories, and of the tiered objects in `abandoned`."""
        self._remake()
        values = [re.compile(rb"(?<![0-9])%d:[0-9]+:x{100}" % producer.number) for producer in self.erased]
        folders = tuple(f"topics/{self.archive.newest().origin}/{producer.topic_id.hex()}" for producer in self.erased)

        def left():
            objects = self.bucket.objects
            found = [name for name in objects if name in abandoned or name.startswith(folders)]
            found += [one.label for one in self.archive.backups() if one.time_ms < self.began_ms]
            return found or [name for name, data in objects.items() if name.startswith(DATA) and any(pattern.search(data) for pattern in values)]

        deadline_ms = self.now_ms + KEEP_MS + 6 * self.limits.backup.kept_ms
        self._wait("time", lambda: self.now_ms > deadline_ms or not left())
        if left():
            raise Broken(f"NotErased: {left()}")
        self._check_kept()
