"""A producer that counts: it writes all the time, and afterwards every delivery report is compared with the log."""

import time
from contextlib import contextmanager
from threading import Event, Thread

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.support.reports import Reports

TOPIC = "counted"
PARTITIONS = 12
PATIENCE_S = 120
"""A record that waits longer fails the test."""


class Load:
    """Each record's value is its number, and the partitions take turns. `log`: what `check` has read."""

    def __init__(self, settings, per_second, padding):
        self.settings = {"log_level": 0, **settings}
        self.sent = 0
        self.reports = Reports()
        self.log = []
        self.longest_wait_s = 0.0
        self._per_second = per_second
        self._padding = b" " * padding
        self._ended = Event()
        admin = AdminClient(self.settings)
        admin.create_topics([NewTopic(TOPIC, PARTITIONS)], request_timeout=PATIENCE_S)[TOPIC].result()
        self._producer = Producer({**self.settings, "enable.idempotence": True, "message.timeout.ms": PATIENCE_S * 1000})
        self._thread = Thread(target=self._write)
        self._thread.start()

    def _write(self):
        while not self._ended.wait(0.1):
            for _ in range(self._per_second // 10):
                self._producer.produce(TOPIC, b"%d%s" % (self.sent, self._padding), partition=self.sent % PARTITIONS, on_delivery=self._note)
                self.sent += 1
            self._producer.poll(0)
        self._producer.flush(PATIENCE_S)

    def _note(self, error, message):
        self.reports(error, message)
        self.longest_wait_s = max(self.longest_wait_s, message.latency() or 0)

    def wait_for_progress(self):
        """Until all records that were sent before the call, and one more for each partition, are acknowledged."""
        wanted = set(range(self.sent + PARTITIONS))
        end = time.monotonic() + PATIENCE_S
        while wanted.difference(int(value) for _, _, value in list(self.reports.delivered)):
            assert time.monotonic() < end and not self.reports.failed, f"records are not acknowledged: {self.reports.failed[:3]}"
            time.sleep(0.5)

    def stop(self):
        self._ended.set()
        self._thread.join()

    def check(self):
        self.log = read_all(self.settings)
        assert self.reports.problems(self.log)[:10] == []
        assert len(self.log) == len(self.reports.delivered) == self.sent
        for partition, offset, value in self.log:
            assert int(value) == offset * PARTITIONS + partition, "out of order"
        print(f"{self.sent} records; the slowest waited for {self.longest_wait_s:.1f} s")


def read_all(settings):
    consumer = Consumer({**settings, "group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    found, ended = [], set()
    end = time.monotonic() + PATIENCE_S
    while len(ended) < PARTITIONS:
        assert time.monotonic() < end, f"only the partitions {ended} were read"
        for message in consumer.consume(1000, 1):
            if message.error() is None:
                found.append((message.partition(), message.offset(), message.value()))
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
    consumer.close()
    return sorted(found)


@contextmanager
def counting(bootstrap, settings=(), per_second=100, padding=100):
    load = Load({"bootstrap.servers": bootstrap, **dict(settings)}, per_second, padding)
    try:
        load.wait_for_progress()
        yield load
        load.wait_for_progress()
    finally:
        load.stop()
    load.check()
