"""The operations on a started task, as Celery's worker holds one without `acks_late`. Each returns when the task is as the table says."""

import logging
from contextlib import ExitStack, closing

from broker.settings.share_groups import TAKES_LETTERS
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import SUSPECT_DELIVERY
from chronik._kafka.records.reader import Record
from chronik._kafka.sharing import Verdict
from tests.integration.jobs.queue_operations.site import Site, a_new_millisecond, now_ms
from tests.support.processes import wait_until

GROUP, TOPIC = "workers", "tasks"
STARTED = [("running", True, None)]
GIVEN_UP = [("dead", None, "WorkerLost")]


class StartedTask:
    def __init__(self, site, stack):
        self.site = site
        site.start_node()
        site.run(f"topic create {TOPIC} --config share.group.id={GROUP}")
        site.run(f"topic create dlq.{GROUP} --config {TAKES_LETTERS}=true")
        letters = f"errors.deadletterqueue.topic.name=dlq.{GROUP} errors.deadletterqueue.copy.record.enable=true"
        site.run(f"config set group {GROUP} share.auto.offset.reset=earliest {letters}")
        client = stack.enter_context(site.client())
        with Producer(client) as producer:
            producer.write(TOPIC, [Record(0, now_ms(), b"id", b"task", [])])
        self.consumer = stack.enter_context(closing(ShareConsumer(client, GROUP, lambda *_: None, lambda: None, logging.getLogger(__name__))))
        self.consumer.count_calls(SUSPECT_DELIVERY, 0, are_reported=True)
        self.consumer.subscribe([TOPIC])
        wait_until("the task", self._take)
        self.job.has_begun = True
        self.consumer.start(self.job)
        self.expect(STARTED)

    def _take(self):
        self.job = self.consumer.take()
        return self.job

    def expect(self, wanted):
        def listed():
            facts = [row.facts for row in self.site.jobs(GROUP)]
            return [(one.state, one.has_begun, one.exception and one.exception.partition(":")[0]) for one in facts]

        wait_until(f"the jobs {wanted}", lambda: listed() == wanted)

    def end(self):
        self.consumer.settle(self.job, Verdict.ACCEPT)
        self.expect([])

    def back_up_and_end(self):
        self.site.run("backup now")
        time_ms = a_new_millisecond()
        self.end()
        return time_ms

    def pause(self):
        self.site.run(f"group pause {GROUP}")
        self.expect(STARTED)
        self.end()

    def cancel(self):
        self.site.run(f"jobs {GROUP} cancel --running --yes")
        wait_until("the worker's notice", lambda: self.job.is_cancelled)
        self.end()

    def delete_records(self):
        self.site.run(f"topic delete-records {TOPIC} --all --yes")
        self.end()

    def restore_topic(self):
        self.site.run(f"backup restore {TOPIC} --at {self.back_up_and_end()} --replace --yes")
        self.expect(GIVEN_UP)

    def restore_cluster(self):
        time_ms = self.back_up_and_end()
        self.site.cluster.stop()
        self.site.start_node("--restore-from", self.site.bucket, "--restore-at", str(time_ms))
        self.expect(GIVEN_UP)

    def fail_over(self):
        source = self.site.cluster
        self.site.start_node()
        self.site.run(f"mirror create move --from {source.bootstrap}")
        wait_until("a complete mirror", lambda: self.site.run("mirror status move") and self._is_copied())
        source.stop()
        self.site.run("mirror promote move --quiet-for 100ms --force --yes")
        assert self.site.records(TOPIC) == [(0, "task")]
        assert self.site.jobs(GROUP) == []

    def _is_copied(self):
        return TOPIC in self.site.run(f"group describe {GROUP}", codes=(0, 1)) and self.site.records(TOPIC) and not self.site.jobs(GROUP)


OPERATIONS = ("pause", "cancel", "delete_records", "restore_topic", "restore_cluster", "fail_over")


def operate(folder, operation):
    with Site(folder) as site, ExitStack() as stack:
        getattr(StartedTask(site, stack), operation)()
        assert site.surprises() == []
