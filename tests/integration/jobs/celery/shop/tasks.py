"""The application. Its tasks write what they do into a file, which survives their worker."""

import asyncio
import ctypes
import json
import os
import signal
import time

from celery import Celery, shared_task
from celery.backends.base import DisabledBackend
from celery.exceptions import Ignore, Reject
from celery.signals import task_revoked, worker_init
from kombu import Queue
from kombu.common import Broadcast

import chronik.celery  # noqa: F401
from chronik._kafka.client.sharing.consumer import ShareConsumer
from chronik._kafka.client.sharing.holdings import Holdings, Job

SETTINGS = "SHOP_SETTINGS"
JOURNAL = "SHOP_JOURNAL"


def make_app(settings):
    """`broadcast` in `settings` names an exchange whose tasks go to every worker."""
    app = Celery("shop", set_as_current=False)
    app.conf.update(settings)
    if "broadcast" in settings:
        app.conf.task_queues = [Queue("celery", "celery", "celery"), Broadcast(settings["broadcast"])]
    return app


def note(event, name, task):
    line = {"event": event, "name": name, "at": time.time(), "worker": task.request.hostname, "again": task.request.delivery_info["redelivered"]}
    with open(os.environ[JOURNAL], "a") as journal:
        journal.write(json.dumps(line) + "\n")


@shared_task(name="add")
def add(first, second):
    return first + second


@shared_task(name="total")
def total(numbers):
    return sum(numbers)


@shared_task(name="work", bind=True, acks_late=True)
def work(self, name, seconds=0, until=None):
    """`until`: a file, for which it waits in a way that also blocks gevent."""
    note("start", name, self)
    time.sleep(seconds)
    while until is not None and not os.path.exists(until):
        ctypes.CDLL(None).usleep(50_000)
    note("end", name, self)


@shared_task(name="early", bind=True)
def early(self, name):
    note("end", name, self)


@shared_task(name="once", bind=True)
def once(self, name, seconds=0, until=None):
    """As `work`, but without `acks_late`. It waits in a way that lets gevent go on."""
    note("start", name, self)
    time.sleep(seconds)
    while until is not None and not os.path.exists(until):
        time.sleep(0.05)
    note("end", name, self)


@shared_task(name="flaky", bind=True, acks_late=True)
def flaky(self, name, countdown):
    note("start", name, self)
    if not self.request.retries:
        raise self.retry(countdown=countdown)
    note("end", name, self)


@shared_task(name="refuse", bind=True, acks_late=True)
def refuse(self, name, requeue):
    note("start", name, self)
    if not self.request.delivery_info["redelivered"]:
        raise Reject("not now", requeue=requeue)
    note("end", name, self)


@shared_task(name="busy", bind=True, acks_late=True)
def busy(self, name):
    note("start", name, self)
    raise Reject("busy", requeue=True)


@shared_task(name="ignored", acks_late=True, ignore_result=True)
def ignored(name):
    raise Reject("busy", requeue=True)


@shared_task(name="lost", bind=True, acks_late=True, reject_on_worker_lost=True)
def lost(self, name):
    """Kills its own process of the pool."""
    note("start", name, self)
    os.kill(os.getpid(), signal.SIGKILL)


ERRORS = {
    "failure": ValueError("no"),
    "ignore": Ignore(),
    "reject": Reject("no"),
    "requeue": Reject("later", requeue=True),
    "exit": SystemExit(3),
    "cancelled": asyncio.CancelledError(),
    "memory": MemoryError(),
}


class BrokenBackend(DisabledBackend):
    def store_result(self, *arguments, **options):
        raise OSError("the backend is down")


@shared_task(name="end", bind=True, acks_late=True, reject_on_worker_lost=True, autoretry_for=[KeyError], max_retries=2, default_retry_delay=0)
def end(self, name):
    note("start", name, self)
    if name == "retry":
        raise KeyError("sku")
    if name.endswith("limit"):
        time.sleep(600)
    if name in ERRORS and not self.request.delivery_info["redelivered"]:
        raise ERRORS[name]


@shared_task(name="unstored", bind=True, acks_late=True, backend=BrokenBackend(Celery(set_as_current=False)))
def unstored(self, name):
    note("start", name, self)
    if self.request.delivery_info["redelivered"]:
        raise Ignore


def fail_unless_mended(task, name, how):
    """A file `mended` stands for the next deployment."""
    note("start", name, task)
    if os.path.exists("mended"):
        note("end", name, task)
        return name
    if how == "limit":
        time.sleep(600)
    if how == "kill":
        os.kill(os.getpid(), signal.SIGKILL)
    if how.startswith("order"):
        raise Reject(how)
    raise {"key": KeyError("email"), "expected": PermissionError(), "retried": TimeoutError("no reply"), "ignore": Ignore()}[how]


FAILING = {"bind": True, "throws": (PermissionError,), "autoretry_for": [TimeoutError], "max_retries": 1, "default_retry_delay": 0}


@shared_task(name="bad.late", acks_late=True, **FAILING)
def bad_late(self, name, how):
    return fail_unless_mended(self, name, how)


@shared_task(name="bad.early", **FAILING)
def bad_early(self, name, how):
    return fail_unless_mended(self, name, how)


for form, throws in {"class": PermissionError, "none": None}.items():
    shared_task(name=f"throws.{form}", bind=True, acks_late=True, throws=throws)(fail_unless_mended)


@shared_task(name="wait_and_fail", bind=True)
def wait_and_fail(self, name, until):
    note("start", name, self)
    while not os.path.exists(until):
        time.sleep(0.05)
    raise KeyError("email")


def note_id(event, task_id):
    with open(os.environ[JOURNAL], "a") as journal:
        journal.write(json.dumps({"event": event, "name": task_id, "at": time.time()}) + "\n")


@worker_init.connect
def note_losses(**_):
    """The worker notes each job that it has lost or given back."""
    lose = Holdings.lose
    give_back = Job.give_back

    def give_back_and_note(job, *arguments):
        give_back(job, *arguments)
        note_id("lost", (job.record.key or b"").decode())

    def lose_and_note(holdings, job, *arguments):
        was_taken = lose(holdings, job, *arguments)
        note_id("lost", (job.record.key or b"").decode())
        return was_taken

    if JOURNAL in os.environ:
        Holdings.lose = lose_and_note
        Job.give_back = give_back_and_note
        task_revoked.connect(lambda request, **_: note_id("revoked", request.id), weak=False)


@worker_init.connect
def note_verdicts(**_):
    settle = ShareConsumer.settle

    def note_and_settle(consumer, job, verdict, **options):
        line = {"event": verdict.name.lower(), "name": (job.record.key or b"").decode(), "attempt": job.delivery, **options}
        with open(os.environ[JOURNAL], "a") as journal:
            journal.write(json.dumps(line) + "\n")
        settle(consumer, job, verdict, **options)

    if JOURNAL in os.environ:
        ShareConsumer.settle = note_and_settle


@shared_task(name="errback")
def errback(request, error, traceback, name):
    with open(os.environ[JOURNAL], "a") as journal:
        journal.write(json.dumps({"event": "errback", "name": name, "error": type(error).__name__}) + "\n")


@shared_task(name="poison", bind=True, acks_late=True, reject_on_worker_lost=True)
def poison(self, name):
    """Kills all processes of its worker at once."""
    note("start", name, self)
    os.killpg(0, signal.SIGKILL)


if SETTINGS in os.environ:
    app = make_app(json.loads(os.environ[SETTINGS]))
