"""A plain model of queues, and of what each operation does to their jobs. It knows no offsets, segments or leaders."""

from __future__ import annotations

from collections import defaultdict
from copy import deepcopy
from dataclasses import dataclass, field
from typing import NamedTuple

WAITING, DELAYED, RUNNING, RETRYING, DEAD = "waiting", "delayed", "running", "retrying", "dead"
RESENT, REPLACED, OPEN = "resent", "replaced", "open"


class Record(NamedTuple):
    number: int
    """It grows with each record of any topic."""
    name: str
    """It is the value. Only a resend repeats it."""
    key: str
    partition: int
    is_delayed: bool

    @property
    def line(self):
        """Order holds among the records with the same line."""
        return self.partition, self.key

    @property
    def version(self):
        """A resent record is as old as its original."""
        return int(self.name.rpartition("-")[2])


@dataclass
class Job:
    is_due: bool
    failures: int = 0
    is_running: bool = False

    @property
    def state(self):
        if self.is_running:
            return RUNNING
        if self.failures:
            return RETRYING
        return WAITING if self.is_due else DELAYED


class Letter(NamedTuple):
    number: int
    record: Record


@dataclass
class Queue:
    """A topic with one group and its dead letters."""

    topic: str
    group: str
    is_latest: bool
    partitions: int = 1
    records: list[Record] = field(default_factory=list)
    jobs: dict[Record, Job] = field(default_factory=dict)
    """These are unfinished."""
    letters: set[Letter] = field(default_factory=set)
    """These are open."""
    history: set[Record] = field(default_factory=set)
    """It also has the deleted records, unless a restore has left them out."""
    expired: set[Record] = field(default_factory=set)
    lingering: dict[Record, Job] = field(default_factory=dict)
    """These calls go on for the topic that a restore has replaced."""
    has_group: bool = True
    is_paused: bool = False
    was_restored: bool = False
    first_later: int = 0
    """In a backup: the records from this number on came after it."""

    def add(self, record):
        self.records.append(record)
        self.history.add(record)
        if self.has_group:
            self.jobs[record] = Job(is_due=not record.is_delayed)

    def in_state(self, *states):
        return sorted(record for record, job in self.jobs.items() if job.state in states)

    def outdated(self):
        """Return the jobs that a newer one replaces. The leader does so at the latest when a worker asks it for jobs."""
        due = [record for record, job in self.jobs.items() if job.is_due]
        idle = [record for record, job in self.jobs.items() if not job.is_running]
        return {one for one in idle if self.is_latest and any(other.line == one.line and other.number > one.number for other in due)}

    def resend_outcomes(self, record):
        """Return what may become of its letter. With `latest`, it never runs after a newer value, and is never dropped without one."""
        if record.partition >= self.partitions:
            return {OPEN}
        if not self.is_latest:
            return {RESENT}
        others = [one for one in self.history if one.line == record.line and one.number > record.number]
        outcomes = {REPLACED} if others else set()
        if not any(one.version > record.version for one in others):
            outcomes.add(RESENT)
        is_whole = record in self.records and self.history == set(self.records)
        return outcomes if is_whole and not self.was_restored else outcomes | {OPEN}

    def ready(self):
        """Return the jobs that a worker gets now. A job that runs or has failed holds its key."""
        lines = defaultdict(list)
        for record in sorted(self.jobs):
            lines[record.line].append(record)
        found = []
        for records in lines.values():
            holders = [one for one in records if self.jobs[one].state in (RUNNING, RETRYING)]
            due = [one for one in holders or records if self.jobs[one].is_due]
            if due and not self.jobs[due[0]].is_running:
                found.append(due[0])
        return found

    def snapshot(self, first_later=0):
        """Return what a backup or a mirror has. Locks are not in it."""
        saved = deepcopy(self)
        saved.first_later = first_later
        for job in saved.jobs.values():
            job.is_running = False
        return saved

    # The operations

    def replay(self, first):
        """The records from the number `first` on become new jobs. The unfinished jobs before them stay as they are."""
        self.jobs |= {record: Job(is_due=not record.is_delayed) for record in self.records if record.number >= first}

    def skip_all(self):
        self.jobs = {}

    def take_out(self):
        self.jobs = {}
        self.has_group = False

    def delete_group(self):
        self.take_out()
        self.letters = set()
        self.is_paused = False

    def begin_group(self):
        """A new group begins with the oldest record."""
        if not self.has_group:
            self.has_group = True
            self.replay(0)

    def delete_records(self, numbers):
        self.records = [record for record in self.records if record.number not in numbers]
        self.jobs = {record: job for record, job in self.jobs.items() if record.number not in numbers}

    def expire(self):
        """Retention deletes each record that is no unfinished job."""
        self.expired |= set(self.records) - self.jobs.keys()
        self.records = [record for record in self.records if record in self.jobs]

    def delete_topic(self):
        """A topic that is created under its name is empty, and has one partition."""
        self.partitions = 1
        self.records = []
        self.jobs = {}

    def restore_topic(self, saved):
        """Letters belong to another topic, and a pause to the group."""
        self.partitions = saved.partitions
        self.records = list(saved.records)
        self.history = set(saved.history)
        self.jobs = deepcopy(saved.jobs)
        self.was_restored = True

    def returning_jobs(self, saved):
        """Return the jobs of the backup whose records were deleted at the start of their partition."""
        older = (record for record in saved.jobs if not any(one.partition == record.partition and one <= record for one in self.records))
        return {record: deepcopy(saved.jobs[record]) for record in older}

    def restore_keeping_later(self, saved, going_back):
        """Jobs stay as they are, and returning ones join them. The partitions in `going_back` get the saved position instead."""
        self.lingering = {record: self.jobs[record] for record in self.in_state(RUNNING)}
        self.was_restored = True
        jobs = self.snapshot().jobs | self.returning_jobs(saved)
        later = {record: Job(is_due=not record.is_delayed) for record in self.records if record.number >= saved.first_later}
        self.partitions = max(self.partitions, saved.partitions)
        self.records = sorted({*self.records, *saved.records})
        self.jobs = {record: job for record, job in jobs.items() if record.partition not in going_back}
        self.jobs |= {record: job for record, job in (deepcopy(saved.jobs) | later).items() if record.partition in going_back}

    def leave_out(self, numbers):
        self.delete_records(numbers)
        self.history = {record for record in self.history if record.number not in numbers}

    def restore_group(self, saved):
        self.jobs = {record: deepcopy(job) for record, job in saved.jobs.items() if record in self.records}
        self.has_group = True
        self.replay(saved.first_later)


class Model:
    """The queues, and the world outside the cluster, which no restore takes back."""

    def __init__(self):
        self.queues = [Queue("orders", "billing", is_latest=False), Queue("edits", "search", is_latest=True)]
        self.has_workers = False
        self.mended = set()
        self.events = defaultdict(list)
        """The calls of each key of each group have begun and ended in this order."""
        self.finished = set()
        """These records were done, dead, cancelled or replaced at some time."""
        self.number = 0

    def next_number(self):
        self.number += 1
        return self.number

    def is_served(self, queue):
        return self.has_workers and not queue.is_paused and not queue.lingering

    def finish(self, queue, record):
        del queue.jobs[record]
        self.finished.add(record)

    def work(self):
        """Do all that the workers can do."""
        for queue in self.queues:
            while self._maybe_end_call(queue) or self._maybe_begin_call(queue):
                pass

    def _maybe_begin_call(self, queue):
        if not self.is_served(queue):
            return False
        for record in queue.outdated():
            self.finish(queue, record)
        ready = queue.ready()
        for record in ready:
            queue.jobs[record].is_running = True
            self._note("begin", queue, record)
        return bool(ready)

    def _maybe_end_call(self, queue):
        for record in [one for one in queue.lingering if one.name in self.mended]:
            self.events[queue.group, *record.line].append(("end", record.name, queue.lingering.pop(record).failures + 1))
        ending = [one for one in queue.in_state(RUNNING) if not one.name.startswith("slow") or one.name in self.mended]
        for record in ending:
            self._note("end", queue, record)
            job = queue.jobs[record]
            if record.name.startswith("flaky") and not job.failures:
                queue.jobs[record] = Job(is_due=False, failures=1)
                continue
            self.finish(queue, record)
            if record.name.startswith("bad") and record.name not in self.mended:
                queue.letters.add(Letter(self.next_number(), record))
        return bool(ending)

    def _note(self, event, queue, record):
        self.events[queue.group, *record.line].append((event, record.name, queue.jobs[record].failures + 1))
