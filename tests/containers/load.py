"""A producer that counts: it writes all the time, and afterwards every delivery report is compared with the log."""

import time
from contextlib import contextmanager
from threading import Event, Thread

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

TOPIC = "counted"
PARTITIONS = 12
PATIENCE_S = 120
"""A record that waits longer fails the test."""


class Load:
    """`reports`: the number of the record at each (partition, offset)."""

    def __init__(self, settings, per_second, padding):
        self.settings = {"log_level": 0, **settings}
        self.sent = 0
        self.reports = {}
        self.errors = []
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
        if error is None:
            self.reports[message.partition(), message.offset()] = int(message.value())
            self.longest_wait_s = max(self.longest_wait_s, message.latency() or 0)
        else:
            self.errors.append(error)

    def wait_for_progress(self):
        """Until all records that were sent before the call, and one more for each partition, are acknowledged."""
        wanted = set(range(self.sent + PARTITIONS))
        end = time.monotonic() + PATIENCE_S
        while wanted.difference(list(self.reports.values())):
            assert time.monotonic() < end and not self.errors, f"records are not acknowledged: {self.errors[:3]}"
            time.sleep(0.5)

    def stop(self):
        self._ended.set()
        self._thread.join()

    def check(self):
        assert (self.errors[:3], len(self.reports)) == ([], self.sent)
        assert read_all(self.settings) == self.reports
        for (partition, offset), number in self.reports.items():
            assert number == offset * PARTITIONS + partition, "out of order"
        print(f"{self.sent} records; the slowest waited for {self.longest_wait_s:.1f} s")


def read_all(settings):
    consumer = Consumer({**settings, "group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True})
    consumer.assign([TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)])
    found, ended = {}, set()
    end = time.monotonic() + PATIENCE_S
    while len(ended) < PARTITIONS:
        assert time.monotonic() < end, f"only the partitions {ended} were read"
        for message in consumer.consume(1000, 1):
            if message.error() is None:
                found[message.partition(), message.offset()] = int(message.value())
            elif message.error().code() == KafkaError._PARTITION_EOF:
                ended.add(message.partition())
    consumer.close()
    return found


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
