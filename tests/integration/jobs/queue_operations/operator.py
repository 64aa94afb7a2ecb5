"""The operator. Each method in `OPERATIONS` follows a recipe of the manual with the real commands, and does the same to the model."""

import random
import re
from collections import Counter
from contextlib import contextmanager
from copy import deepcopy
from itertools import combinations
from typing import NamedTuple

from obstore.store import LocalStore

from broker.shares.delivery.partition_queues import GROUPS_MAX
from chronik._jobs.client.provisioning import UNREAD, request_topic
from chronik._kafka.client.administration import share_groups
from chronik._kafka.client.administration.offsets import LATEST, list_offsets
from tests.integration.jobs.queue_operations import checks
from tests.integration.jobs.queue_operations.model import DELAYED
from tests.integration.jobs.queue_operations.schedule import SCHEDULE
from tests.integration.jobs.queue_operations.shop import REMINDER, Shop
from tests.integration.jobs.queue_operations.site import Site
from tests.support.delta_reader import read_rows
from tests.support.processes import wait_until

SEGMENT_MS = 100


class Backup(NamedTuple):
    time_ms: int
    queues: dict


class Operator:
    def __init__(self, site, chance):
        self.site = site
        self.chance = chance
        self.shop = Shop(site, chance)
        self.model = self.shop.model
        self.queues = self.model.queues
        self.backup = None

    def open(self):
        self.site.start_node()
        for queue in self.queues:
            queue.partitions = self.chance.randint(1, 2)
            names_group = "" if queue.is_latest else f"--config share.group.id={queue.group}"
            self.site.run(f"topic create {queue.topic} --partitions {queue.partitions} --config segment.ms={SEGMENT_MS} {names_group}")
            self.shop.send_to_each_partition(queue, REMINDER)
        self.shop.start_workers()

    def close(self):
        """Each job that is left still runs."""
        self.shop.serve()
        while any(queue.jobs for queue in self.queues):
            self.shop.end_calls()
            for queue in self.queues:
                self.shop.run_all(queue)
            self.shop.settle()

    @contextmanager
    def counting(self, line, *queues, has_dry_run=False):
        """Run a command, and let the block change the model. The command must count each job that the model loses or gets back."""
        before = deepcopy(queues)
        preview = self.site.run(f"{line} --dry-run") if has_dry_run else None
        output = self.site.run(line)
        yield
        for text in filter(None, (preview, output)):
            checks.check_counts(text, zip(before, queues, strict=True), self.model.finished, forgets_group=line.startswith("group delete"))

    def maybe_pause(self):
        """Jobs then wait, although there are workers."""
        if self.model.has_workers and self.chance.random() < 0.3:
            self.pause()

    def make_backup(self):
        """Then the work goes on, so that a restore has something to take back."""
        self.maybe_pause()
        self.site.run("backup now")
        time_ms, first_later = self.shop.note_moment()
        self.backup = Backup(time_ms, {queue.topic: queue.snapshot(first_later) for queue in self.queues})
        self.shop.go_on()

    # Groups

    def pause(self):
        for queue in self.queues:
            self.shop.set_paused(queue, True)
        self.shop.send_some(3)

    def replay(self):
        self.shop.stop_workers()
        time_ms, first = self.chance.choice(self.shop.moments[-2:])
        for queue in self.queues:
            repeats_jobs = any(record.number >= first and record not in queue.jobs for record in queue.records)
            flag = "" if repeats_jobs else "--keep-unfinished"
            with self.counting(f"group reset {queue.group} --to-time {time_ms} {flag}", queue, has_dry_run=True):
                queue.replay(first)

    def skip(self):
        self.shop.stop_workers()
        for queue in self.queues:
            with self.counting(f"group reset {queue.group} --to-latest", queue, has_dry_run=True):
                queue.skip_all()

    def retire(self):
        """The deleted group holds nothing. Its handler comes back later."""
        self.shop.start_workers()
        self.shop.stop_workers()
        for queue in self.queues:
            with self.counting(f"group delete {queue.group} --yes", queue):
                queue.delete_group()
        self.shop.settle()
        if self.chance.random() < 0.7:
            self._let_expire()

    def take_out(self):
        self.shop.start_workers()
        self.shop.stop_workers()
        for queue in self.queues:
            with self.counting(f"group delete {queue.group} --topic {queue.topic} --yes", queue):
                queue.take_out()

    def crowd(self):
        """Forgotten groups give their places to a new one. A group that holds jobs does not, although it has no workers now."""
        self.shop.stop_workers()
        queue = self.chance.choice(self.queues)
        self.shop.send_to_each_partition(queue, "good")
        *forgotten, newcomer = (f"visitor-{number}" for number in range(GROUPS_MAX))
        with self.site.client() as client:
            end = list_offsets(client, {(queue.topic, 0): LATEST})
            for group in forgotten:
                share_groups.reset(client, group, end)
        self.site.visit(newcomer, queue.topic, partition=0)
        self.site.delete_groups([*forgotten, newcomer])

    def resend(self):
        self.shop.serve()
        for queue in self.queues:
            for letter in self.chance.sample(sorted(queue.letters), min(len(queue.letters), 3)):
                self.shop.resend_letter(queue, letter)
                self.shop.settle()

    # Topics

    def expire(self):
        """Retention keeps what a group has not read, so the last job of each partition is one that ends."""
        self.shop.serve()
        for queue in self.queues:
            self.shop.send_to_each_partition(queue, "good")
        self.shop.settle()
        self._let_expire()

    def _let_expire(self):
        for queue in self.queues:
            self.site.run(f"topic alter {queue.topic} --config retention.ms=1 --config segment.ms={SEGMENT_MS}")
        for queue in self.queues:
            queue.expire()
            self.shop.check_records(queue)
            self.site.run(f"topic alter {queue.topic} --unset retention.ms")

    def expire_on_full_disk(self):
        """Finished jobs fill an active segment, and no later one can begin. Those that are still in the journal take no room there."""
        queue = self.chance.choice(self.queues)
        self.shop.serve()
        self.site.run(f"topic alter {queue.topic} --unset segment.ms")
        ballast = self.shop.send_ballast(queue)
        self.site.fill_disk(queue.topic)
        self.site.run(f"topic alter {queue.topic} --config retention.ms=1")
        oldest = ballast[0].partition, ballast[0].name
        checks.wait_for_agreement(lambda: oldest in self.site.records(queue.topic) and f"kept on a full disk: {oldest}")
        self.site.free_disk()
        self.expire()

    def delete_records(self):
        self.shop.end_calls()
        self.maybe_pause()
        self._delete_records(*self.chance.choice(self.shop.moments[-2:]))
        self.shop.settle()  # a deleted job frees its key

    def _delete_records(self, time_ms, stop):
        for queue in self.queues:
            with self.counting(f"topic delete-records {queue.topic} --before-time {time_ms} --yes", queue):
                queue.delete_records(range(stop))

    def add_partitions(self):
        self.chance.choice([self.shop.stop_workers, self.maybe_pause])()
        for queue in self.queues:
            queue.partitions += 1
            output = self.site.run(f"topic alter {queue.topic} --partitions {queue.partitions}")
            counted = sum(map(int, re.findall(r"overtake (\d+) unfinished job", output)))
            assert len(queue.jobs) - len(queue.outdated()) <= counted <= len(queue.jobs), f"uncounted: {len(queue.jobs)} jobs\n{output}"
        self.shop.send_some(4)

    def _delete_topic(self, queue):
        self.site.run("config set broker all chronik.topic.undelete.ms=3600000")
        with self.counting(f"topic delete {queue.topic} --yes", queue):
            queue.delete_topic()

    def _create_again(self, queue):
        """As a producer does, unless the worker comes first."""
        with self.site.client() as client:
            request_topic(client, queue.topic, -1, UNREAD)
        self.site.commands.append(f"(create {queue.topic})")

    def undelete(self):
        self.shop.stop_workers()
        for queue in self.queues:
            deleted = queue.snapshot()
            self._delete_topic(queue)
            self.site.run(f"topic undelete {queue.topic}")
            queue.restore_topic(deleted)

    def undelete_over_new_topic(self):
        self.shop.serve()
        self.shop.end_calls()
        deleted = [queue.snapshot() for queue in self.queues]
        for queue in self.queues:
            self._delete_topic(queue)
            self._create_again(queue)
        self.shop.send_some(4)
        self.shop.end_calls()
        for queue, saved in zip(self.queues, deleted, strict=True):
            before = deepcopy(queue)
            output = self.site.run(f"topic undelete {queue.topic} --replace")
            queue.delete_topic()
            checks.check_counts(output, [(before, queue)], self.model.finished)
            queue.restore_topic(saved)

    # Backups

    def _replace(self, queue, flags=""):
        return self.counting(f"backup restore {queue.topic} --at {self.backup.time_ms} --replace {flags} --yes", queue, has_dry_run=True)

    def _delete_replaced(self):
        self.site.run(f"topic delete {' '.join(f'{queue.topic}-replaced' for queue in self.queues)} --yes")

    def restore_copy(self):
        self.make_backup()
        for queue in self.queues:
            self.site.run(f"backup restore {queue.topic} --at {self.backup.time_ms} --as copy")
            difference = checks.differing_records(self.site, "copy", self.backup.queues[queue.topic].records, queue.expired)
            assert not difference, difference
            with self.counting("topic delete copy --yes"):
                pass

    def replace(self):
        self.make_backup()
        self.shop.end_calls()
        self.maybe_pause()
        for queue in self.queues:
            with self._replace(queue):
                queue.restore_topic(self.backup.queues[queue.topic])
            self.model.work()
        self._delete_replaced()

    def keep_later(self):
        self.make_backup()
        self.shop.end_calls()
        self.chance.choice([self.maybe_pause, self._maybe_thin, self.delete_records, self.add_partitions])()
        self.shop.end_calls()
        self._keep_later()

    def _maybe_thin(self):
        """The model does not know how far retention moves the start of a log. So it is left out unless a job keeps each start."""
        oldest = [(queue, {record.partition: record for record in reversed(queue.records)}) for queue in self.queues]
        if all(record.name.startswith(REMINDER) and record in queue.jobs for queue, records in oldest for record in records.values()):
            self.expire()

    def _keep_later(self):
        for queue in self.queues:
            saved = self.backup.queues[queue.topic]
            returning = queue.returning_jobs(saved)
            if returning:
                self.shop.set_paused(queue, True)
            with self._replace(queue, "--keep-later"):
                queue.restore_keeping_later(saved, self._going_back(queue, saved, returning))
        self._delete_replaced()

    def _going_back(self, queue, saved, returning):
        """A returning job that is due takes its partition back, for the order of its key. A delayed one does so if the group had not read it."""
        surely = {record.partition for record, job in returning.items() if job.state != DELAYED}
        perhaps = sorted({record.partition for record in returning} - surely)
        for count in range(len(perhaps) + 1):
            for chosen in combinations(perhaps, count):
                outcome = deepcopy(queue)
                outcome.restore_keeping_later(saved, surely.union(chosen))
                if not checks.differing_jobs(self.site, outcome):
                    return surely.union(chosen)
        return surely

    def replace_during_calls(self):
        """The restored topic begins no job until the calls for the replaced one have ended."""
        self.make_backup()
        for queue in self.queues:
            self.shop.send_to_each_partition(queue, "slow")
        self.shop.settle()
        for queue in self.queues:
            with self._replace(queue, "--keep-later"):
                queue.restore_keeping_later(self.backup.queues[queue.topic], going_back=())
        checks.wait_for_agreement(self._overtaking)
        self.shop.mend([record for queue in self.queues for record in queue.lingering])
        self.shop.settle()
        self._delete_replaced()

    def _overtaking(self):
        """Once the node names this reason, the workers have asked it for the restored jobs."""
        checks.differing_calls(self.site, self.model)
        reasons = self.site.cluster.nodes[1].get("/admin/groups")[1]
        return None if reasons.count('"replaced_topic"') >= len(self.queues) else f"no group waits for its calls: {reasons}"

    def skip_garbage(self):
        self.make_backup()
        self.shop.end_calls()
        until_ms, stop = self.shop.note_moment()
        self.shop.send_some(3)
        self.shop.end_calls()
        for queue in self.queues:
            with self._replace(queue, f"--keep-later --skip-from {self.backup.time_ms} --skip-until {until_ms}"):
                saved = self.backup.queues[queue.topic]
                queue.restore_keeping_later(saved, going_back=())
                queue.leave_out(range(saved.first_later, stop))
        self._delete_replaced()

    def restore_deleted_topic(self):
        self.make_backup()
        self.shop.end_calls()
        for queue in self.queues:
            self._delete_topic(queue)
            self._create_again(queue)
        self.shop.send_some(4)
        self.shop.end_calls()
        self._keep_later()

    def restore_group(self):
        self.make_backup()
        self.chance.choice([self.shop.stop_workers, self.skip])()
        for queue in self.queues:
            with self.counting(f"backup restore --group {queue.group} --at {self.backup.time_ms} --yes", queue, has_dry_run=True):
                queue.restore_group(self.backup.queues[queue.topic])

    def restore_letters(self):
        self.make_backup()
        self.resend()
        for queue in self.queues:
            with self.counting(f"backup restore dlq.{queue.group} --at {self.backup.time_ms} --replace --keep-later --yes", queue, has_dry_run=True):
                pass
            self.site.run(f"topic delete dlq.{queue.group}-replaced --yes")

    def restore_cluster(self):
        """The cluster that could count what has happened since the backup is lost."""
        self.make_backup()
        self.shop.stop_workers()
        self.site.cluster.stop()
        self.site.start_node("--restore-from", self.site.bucket, "--restore-at", str(self.backup.time_ms))
        self.site.commands.append("(a new cluster has restored the backup)")
        self.shop.schedule.is_unfinished = False
        self.queues[:] = deepcopy([*self.backup.queues.values()])

    # The schedule

    def pause_schedule(self):
        schedule = self.shop.schedule
        self.site.run(f"group pause {SCHEDULE}")
        schedule.is_paused = True
        schedule.run_now()
        self.shop.send_some(2)
        self.site.run(f"group resume {SCHEDULE}")
        schedule.is_paused = False

    def replay_schedule(self):
        """Only its newest run comes again."""
        schedule = self.shop.schedule
        self.shop.stop_workers()
        output = self.site.run(f"group reset {SCHEDULE} --to-earliest")
        schedule.check_counts(output, dropped=0, repeated=not schedule.is_unfinished)
        schedule.is_unfinished = True

    def retire_schedule(self):
        schedule = self.shop.schedule
        self.shop.stop_workers()
        output = self.site.run(f"group delete {SCHEDULE} --yes")
        schedule.check_counts(output, dropped=schedule.is_unfinished, repeated=0)
        schedule.is_unfinished = False

    def restore_schedule(self):
        """A tick that has run since the backup does not come again."""
        self.shop.stop_workers(is_quiet=True)
        self.shop.schedule.make_tick_due()
        self.site.run("backup now")
        time_ms, _ = self.shop.note_moment()
        self.shop.start_workers()
        flag = self.chance.choice(["", "--keep-later"])
        self.site.run(f"backup restore {SCHEDULE} --at {time_ms} --replace {flag} --yes")
        self.site.run(f"topic delete {SCHEDULE}-replaced --yes")

    # Other clusters and tables

    def _mirror(self):
        """Return the source. The further steps use the cluster with the mirror."""
        self.maybe_pause()
        self.shop.stop_workers()
        source = self.site.cluster
        self.site.start_node()
        self.site.run(f"mirror create move --from {source.bootstrap}")
        return source

    def _promote(self, flags=""):
        with self.counting(f"mirror promote move --quiet-for 100ms {flags} --yes", *self.queues):
            pass

    def move(self):
        source = self._mirror()
        self._promote()
        self.site.run("mirror delete move")
        source.stop()

    def fail_over(self):
        source = self._mirror()
        wait_until("a complete mirror", lambda: self.site.run("mirror status move"))
        wait_until("the whole positions", lambda: all(self.site.has_copied(source, queue) for queue in self.queues))
        source.stop()
        self._promote("--force")
        self.site.run("mirror delete move")

    def move_and_revert(self):
        """A revert joins records to batches, which retention deletes only as a whole. So the records are deleted in the end."""
        self.shop.serve()
        self.shop.stop_workers(is_quiet=True)
        source = self._mirror()
        self._promote()
        self.shop.go_on()
        self.shop.stop_workers(is_quiet=True)
        with self.counting("mirror revert move --quiet-for 100ms --yes", *self.queues):
            pass
        self.site.cluster.stop()
        self.site.cluster = source
        self.shop.serve()
        self.shop.end_calls()
        self._delete_records(*self.shop.note_moment())

    def export(self):
        """The table has each record, or the export names the gap."""
        queue = self.chance.choice(self.queues)
        table = self.site.folder / f"table-{self.model.next_number()}"
        line = f"export {queue.topic} --delta {table} --no-registry"
        self.shop.send_to_each_partition(queue, REMINDER)
        self.site.run(line)
        exported = set(queue.records)
        self.shop.go_on()
        later = set(queue.records) - exported
        if self.chance.random() < 0.8:
            self.expire()
        if not later <= set(queue.records):
            assert "--skip-gap" in self.site.run(line, codes=(0, 1)), "silent gap: the export lacks records"
            line += " --skip-gap"
        self.site.run(line)
        names = Counter(row["_value"] for row in read_rows(LocalStore(table)))
        expected = Counter(record.name for record in exported | set(queue.records))
        assert expected <= names <= expected + Counter(record.name for record in queue.expired)


OPERATIONS = (
    Operator.pause,
    Operator.replay,
    Operator.skip,
    Operator.retire,
    Operator.take_out,
    Operator.crowd,
    Operator.resend,
    Operator.expire,
    Operator.expire_on_full_disk,
    Operator.delete_records,
    Operator.add_partitions,
    Operator.undelete,
    Operator.undelete_over_new_topic,
    Operator.restore_copy,
    Operator.replace,
    Operator.keep_later,
    Operator.replace_during_calls,
    Operator.skip_garbage,
    Operator.restore_deleted_topic,
    Operator.restore_group,
    Operator.restore_letters,
    Operator.restore_cluster,
    Operator.pause_schedule,
    Operator.replay_schedule,
    Operator.retire_schedule,
    Operator.restore_schedule,
    Operator.move,
    Operator.fail_over,
    Operator.move_and_revert,
    Operator.export,
)
SEEDS_PER_DEAL = 6
"""So many consecutive seeds, from 0 on, share all operations among them."""


def operations_of(seed):
    deal, hand = divmod(seed, SEEDS_PER_DEAL)
    own = 2 * random.Random(deal).sample(OPERATIONS, len(OPERATIONS))[hand::SEEDS_PER_DEAL]
    return random.Random(seed).sample(own, len(own))


def operate(folder, seed, operations):
    with Site(folder) as site:
        operator = Operator(site, random.Random(seed))
        try:
            operator.open()
            for operation in operations:
                operator.shop.go_on()
                site.commands.append(f"--- {operation.__name__}")
                operation(operator)
                operator.shop.settle()
                for queue in operator.queues:
                    operator.shop.check_records(queue, queue.expired)
            operator.close()
            assert site.surprises() == []
        except Exception as error:
            error.add_note("\n".join([f"seed {seed}, with its files in {folder}, after these steps:", *site.commands]))
            raise
