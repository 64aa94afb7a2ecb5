"""Runs a confluent-kafka producer for each plan on stdin, in a process of its own. `programs.py` has the protocol. Argument: bootstrap servers."""

import itertools
import os
import signal
import sys
import time
from functools import partial

from confluent_kafka import KafkaException, Producer

SETTINGS = {
    "client.id": "short-lived",
    "enable.idempotence": True,
    "linger.ms": 0,
    "batch.num.messages": 2,
    "reconnect.backoff.max.ms": 500,
    "topic.metadata.refresh.interval.ms": 2000,
    "debug": "topic",
}
WAIT_S = 240
SIGHTINGS_MAX = 20


class StuckError(Exception):
    """The producer goes on sending to a former leader."""


class DebugLog:
    """A logger that recognizes a bug of librdkafka (its pull request 5593).

    If it hears at once that a leadership has left a node and returned, it takes the other node for a preferred replica, and sends there for ever.
    """

    def __init__(self):
        self.sightings = 0

    def log(self, level, *words):
        self.sightings += any("not migrating away from preferred replica" in str(word) for word in words)


def say(*words):
    line = " ".join(map(str, words)) + "\n"
    os.write(sys.stdout.fileno(), line.encode())  # at once, because all processes share the pipe


def report(name, error, message):
    if error is None:
        offset = message.offset()
        say("delivered", name, message.value().decode(), offset if offset is not None and offset >= 0 else -1)
    else:
        say("failed", name, message.value().decode(), error.name())


def write(producer, name, partitions, numbers):
    for number in numbers:
        for topic, index in partitions:
            value = f"{name}:{topic}:{index}:{number}"
            say("sent", name, topic, index, value)
            producer.produce(topic, value, partition=int(index), on_delivery=partial(report, name))
        producer.poll(0.002)


def flush(producer, debug_log):
    while producer.flush(0.2):
        if debug_log.sightings > SIGHTINGS_MAX:
            raise StuckError


def end(producer, name, ending, debug_log):
    if ending == "commit":
        say("commit", name, time.time())
        producer.commit_transaction(WAIT_S)
        say("committed", name)
        return
    flush(producer, debug_log)
    if ending == "abort":
        producer.abort_transaction(WAIT_S)
        say("aborted", name)


def live(bootstrap, name, transactional_id, timeout_ms, places, count, endings):
    partitions = [place.split("/") for place in places.split(",")]
    is_transactional = transactional_id != "-"
    transactions = {"transactional.id": transactional_id, "transaction.timeout.ms": timeout_ms} if is_transactional else {}
    numbers = itertools.count()
    debug_log = DebugLog()
    producer = Producer({"bootstrap.servers": bootstrap, **SETTINGS, **transactions}, logger=debug_log)
    try:
        if is_transactional:
            producer.init_transactions(WAIT_S)
        for ending in endings.split(","):
            if is_transactional:
                producer.begin_transaction()
                say("begin", name)
            write(producer, name, partitions, itertools.islice(numbers, int(count)))
            end(producer, name, ending, debug_log)
    except StuckError:
        say("stuck", name)
    except (KafkaException, SystemError) as error:  # SystemError: a fatal error during a callback
        say("error", name, repr(error.__cause__ or error))
    os._exit(0)  # without closing the producer


def supervise(bootstrap, name, *plan):
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    child = os.fork()
    if child == 0:
        live(bootstrap, name, *plan)
    _, status = os.waitpid(child, 0)
    if status:
        say("crashed", name, os.waitstatus_to_exitcode(status))
    say("done", name)
    os._exit(0)


if __name__ == "__main__":
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # leaves no zombies
    for line in sys.stdin:
        if os.fork() == 0:
            supervise(sys.argv[1], *line.split())
