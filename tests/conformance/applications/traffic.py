"""Numbered words that flow into an application, and the count of those that come out."""

import re
import threading
from collections import Counter
from contextlib import contextmanager
from itertools import count

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition

from tests.conformance.applications.programs import PATIENCE_S

PARTITIONS = 3


class Flow:
    """Calls `write` with the next words, in a thread. `written`: how many are stored."""

    def __init__(self, write, words_at_once=6, pause_s=0.2):
        self.write = write
        self.words_at_once = words_at_once
        self.pause_s = pause_s
        self.written = 0
        self.failure = None

    def step(self):
        self.write([f"word-{self.written + place}" for place in range(self.words_at_once)])
        self.written += self.words_at_once

    @contextmanager
    def flowing(self):
        stop = threading.Event()

        def keep_writing():
            try:
                while not stop.wait(self.pause_s):
                    self.step()
            except Exception as error:  # noqa: BLE001 - raised below
                self.failure = error

        thread = threading.Thread(target=keep_writing)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
            assert self.failure is None, f"the input was not written: {self.failure!r}"


def topic_writer(bootstrap, partitions=PARTITIONS):
    producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "message.timeout.ms": 0, "log_level": 0})
    turns = count()

    def write(words):
        errors = []
        for word in words:
            producer.produce("words", word, partition=next(turns) % partitions, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(PATIENCE_S) == 0
        assert not any(errors), errors

    return write


def table_writer(run_sql):
    return lambda words: run_sql("INSERT INTO orders (item) VALUES " + ", ".join(f"('{word}')" for word in words))


class Tally:
    """Counts the committed records of a topic by the number in them. `word` is how the application spells it."""

    def __init__(self, bootstrap, topic, word):
        self.counts = Counter()
        self._pattern = re.compile(rf"{word}-(\d+)")
        self._topic = topic
        settings = {"group.id": "tally", "enable.auto.commit": False, "isolation.level": "read_committed", "log_level": 0}
        self._consumer = Consumer({"bootstrap.servers": bootstrap, **settings})

    def has(self, words):
        """Whether the first `words` words have all arrived."""
        if not self._consumer.assignment():
            if self._topic not in self._consumer.list_topics(timeout=30).topics:
                return False
            self._consumer.assign([TopicPartition(self._topic, partition, OFFSET_BEGINNING) for partition in range(PARTITIONS)])
        for message in self._consumer.consume(10_000, 0.1):
            if message.error() is None:
                self.count(message.value())
        return all(number in self.counts for number in range(words))

    def count(self, value):
        found = self._pattern.search(value.decode())
        self.counts[int(found[1]) if found else value] += 1

    def verdict(self, written, exactly_once):
        """Raises AssertionError for a record that is missing, foreign or, with `exactly_once`, repeated."""
        wrong = set(self.counts) ^ set(range(written))
        assert not wrong, f"{len(wrong)} records are missing or foreign, such as {list(wrong)[:5]}"
        repeated = self.counts.total() - written
        assert not (exactly_once and repeated), f"{repeated} of {written} records were repeated"
        return f"{written:,} records, none lost, {repeated} repeated"

    def close(self):
        self._consumer.close()
