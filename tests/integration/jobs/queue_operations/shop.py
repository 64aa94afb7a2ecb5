"""The ordinary life of the queues between two operations: jobs arrive, and somebody repairs single ones. Each step changes site and model alike."""

import re

from chronik._jobs.client.listing import name_of
from tests.integration.jobs.queue_operations import checks
from tests.integration.jobs.queue_operations.model import DELAYED, OPEN, REPLACED, RESENT, RETRYING, RUNNING, WAITING, Model, Record
from tests.integration.jobs.queue_operations.schedule import Schedule
from tests.integration.jobs.queue_operations.site import BALLAST, BALLAST_JOBS, a_new_millisecond

KEYS = range(6)
REMINDER = "reminder"
KINDS = {"good": 4, "flaky": 2, "bad": 3, "slow": 2}
"""Jobs behave like this, with these weights."""
DELAYED_SHARE = 0.2
RESEND_OUTCOMES = {RESENT: "resent 1 job", REPLACED: "discarded as replaced", OPEN: "left open|stayed dead"}
BLOCKED_MAX = 4
"""Beyond so many blocked jobs in a queue, others are made to end. Otherwise all keys would soon be blocked."""


def _without_reminders(records):
    return [record for record in records if not record.name.startswith(REMINDER)]


class Shop:
    def __init__(self, site, chance):
        self.site = site
        self.chance = chance
        self.model = Model()
        self.queues = self.model.queues
        self.schedule = Schedule(site, self.model)
        self.moments = []
        """Each is a time, and the number of the first record after it."""

    def settle(self):
        """Wait until the workers have done what they can, and each job is in the state of the model."""
        self.model.work()
        self.schedule.work()
        checks.wait_for_agreement(self._difference)

    def _difference(self):
        """A job ends after its call. So the calls are read again in the end, or the last one could be missed."""
        checks.differing_calls(self.site, self.model)
        differences = (checks.differing_jobs(self.site, queue) for queue in self.queues)
        return next(filter(None, differences), None) or self.schedule.difference() or checks.differing_calls(self.site, self.model)

    def check_records(self, queue, expired=()):
        checks.wait_for_agreement(lambda: checks.differing_records(self.site, queue.topic, queue.records, expired))

    def note_moment(self):
        self.moments.append((a_new_millisecond(), self.model.number + 1))
        return self.moments[-1]

    # Workers

    def start_workers(self):
        if not self.model.has_workers:
            self.site.start_workers()
            self.model.has_workers = True
            for queue in self.queues:
                queue.begin_group()
        self.settle()

    def stop_workers(self, is_quiet=False):
        """Their calls end first. Unless it `is_quiet`, a few jobs arrive afterwards."""
        if not self.model.has_workers:
            return
        self.end_calls()
        self.site.stop_workers()
        self.model.has_workers = False
        if not is_quiet:
            self.send_some(2)
            if self.chance.random() < 0.5:
                self.schedule.run_now()

    def end_calls(self):
        while running := [record for queue in self.queues for record in queue.in_state(RUNNING)]:
            self.mend(running)
            self.settle()

    def mend(self, records):
        """A slow job ends now, and a bad one succeeds from now on."""
        for name in sorted({record.name for record in records} - self.model.mended):
            self.site.mend(name)
            self.model.mended.add(name)

    def set_paused(self, queue, is_paused):
        if queue.is_paused != is_paused:
            self.site.run(f"group {'pause' if is_paused else 'resume'} {queue.group}")
            queue.is_paused = is_paused

    def serve(self):
        """Let the workers do all that they can."""
        self.start_workers()
        for queue in self.queues:
            self.set_paused(queue, False)
        self.settle()

    # Jobs

    def send(self, queue, kind, key, is_delayed=False):
        number = self.model.next_number()
        record = Record(number, f"{kind}-{number}", f"key-{key}", key % queue.partitions, is_delayed)
        self.site.send(queue.topic, record, has_id=self.chance.random() < 0.5)
        queue.add(record)
        return record

    def send_to_each_partition(self, queue, kind):
        """These jobs have keys of their own. A reminder stays delayed, and so keeps the start of its log."""
        first_key = len(KEYS) + self.model.number
        for key in range(first_key, first_key + queue.partitions):
            self.send(queue, kind, key, is_delayed=kind == REMINDER)

    def send_ballast(self, queue):
        """Return large jobs that are finished. They outnumber the others in their partition."""
        first_key = (len(KEYS) + self.model.number) * queue.partitions
        keys = [first_key + number * queue.partitions for number in range(BALLAST_JOBS + len(queue.jobs))]
        records = [self.send(queue, BALLAST, key) for key in keys]
        self.settle()
        return records

    def send_some(self, count):
        """The jobs of a queue have different keys, so no call depends on how fast they arrive."""
        for queue in self.queues:
            for key in self.chance.sample(KEYS, count):
                (kind,) = self.chance.choices([*KINDS], [*KINDS.values()])
                self.send(queue, kind, key, self.chance.random() < DELAYED_SHARE)
        self.settle()

    def go_on(self):
        """Bring jobs into all states."""
        self.serve()
        self.note_moment()
        self.schedule.run_now()
        self.send_some(4)
        for queue in self.queues:
            repair = self.chance.choice([self.run_now, self.cancel, self.resend, self.discard, self.end_call])
            repair(queue)
            self.settle()
            while len(queue.in_state(WAITING)) > BLOCKED_MAX:
                self.chance.choice([self.run_now, self.end_call])(queue)
                self.settle()
        self.send_some(3)

    def end_call(self, queue):
        self.mend(queue.in_state(RUNNING)[:1])

    def run_now(self, queue):
        """It leaves a job that could overtake a retry of its key, because that depends on changes of the leader."""
        retrying = queue.in_state(RETRYING)
        delayed = [one for one in queue.in_state(DELAYED) if not any(other.line == one.line and other > one for other in retrying)]
        records = _without_reminders(retrying + delayed)
        if records:
            record = self.chance.choice(records)
            self._act(queue, "run-now", record)
            queue.jobs[record].is_due = True

    def run_all(self, queue):
        """Retries come first, for the same reason."""
        state = RETRYING if queue.in_state(RETRYING) else DELAYED
        self.site.run(f"jobs {queue.group} run-now --{state} --yes")
        for record in queue.in_state(state):
            queue.jobs[record].is_due = True

    def cancel(self, queue):
        records = _without_reminders(queue.in_state(WAITING, DELAYED, RETRYING))
        if records:
            record = self.chance.choice(records)
            self._act(queue, "cancel", record)
            self.model.finish(queue, record)

    def _act(self, queue, action, record):
        namesakes = sorted(one for one in queue.jobs if one.name == record.name)
        rows = [row.facts for row in self.site.jobs(queue.group) if row.record.value.decode() == record.name and row.facts.letter is None]
        self.site.run(f"jobs {queue.group} {action} {name_of(rows[namesakes.index(record)])} --yes")

    def discard(self, queue):
        if queue.letters:
            key = self.chance.choice(sorted(queue.letters)).record.key
            self.site.run(f"jobs {queue.group} discard --key {key} --yes")
            queue.letters = {letter for letter in queue.letters if letter.record.key != key}

    def resend(self, queue):
        if queue.letters:
            self.resend_letter(queue, self.chance.choice(sorted(queue.letters)))

    def resend_letter(self, queue, letter):
        record = letter.record
        self.mend([record])
        namesakes = sorted(one for one in queue.letters if one.record.name == record.name)
        rows = [row.facts for row in self.site.jobs(queue.group) if row.record.value.decode() == record.name and row.facts.letter is not None]
        output = self.site.run(f"jobs {queue.group} resend {name_of(rows[namesakes.index(letter)].letter)} --yes", codes=(0, 1))
        (outcome,) = (outcome for outcome, words in RESEND_OUTCOMES.items() if re.search(words, output))
        assert outcome in queue.resend_outcomes(record), f"wrong resend: {record.name} is {outcome}\n{output}"
        if outcome != OPEN:
            queue.letters.remove(letter)
        if outcome == RESENT:
            queue.add(record._replace(number=self.model.next_number(), is_delayed=False))
