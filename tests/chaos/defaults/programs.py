"""`python programs.py PROGRAM SERVERS TOPIC`: a producer or consumer that is given the brokers' addresses, a group, and no other setting.

Each prints a line for a record that was acknowledged or received: its value. It runs until it is killed.
"""

import asyncio
import itertools
import sys
import time
from functools import partial

PAUSE_S = 0.02


def values(topic):
    return (f"{topic}:{number}".encode() for number in itertools.count())


def report(value, *_):
    sys.stdout.buffer.write(value + b"\n")
    sys.stdout.flush()


def kafka_python_producer(servers, topic):
    from kafka import KafkaProducer
    from kafka.errors import KafkaError

    producer = KafkaProducer(bootstrap_servers=servers.split(","))
    for value in values(topic):
        try:
            producer.send(topic, value).add_callback(partial(report, value))
        except KafkaError as error:
            print(error, file=sys.stderr)
        time.sleep(PAUSE_S)


def kafka_python_consumer(servers, topic):
    from kafka import KafkaConsumer
    from kafka.errors import KafkaConnectionError

    consumer = KafkaConsumer(topic, bootstrap_servers=servers.split(","), group_id=topic)
    while True:
        try:
            for record in itertools.chain(*consumer.poll(1000).values()):
                report(record.value)
        except KafkaConnectionError as error:  # raised if a node dies while the consumer looks for its coordinator
            print(error, file=sys.stderr)


def aiokafka_producer(servers, topic):
    from aiokafka import AIOKafkaProducer
    from aiokafka.errors import KafkaError

    def report_success(value, delivery):
        if delivery.exception() is None:
            report(value)

    async def produce():
        async with AIOKafkaProducer(bootstrap_servers=servers) as producer:
            for value in values(topic):
                try:
                    delivery = await producer.send(topic, value)
                    delivery.add_done_callback(partial(report_success, value))
                except KafkaError as error:
                    print(error, file=sys.stderr)
                await asyncio.sleep(PAUSE_S)

    asyncio.run(produce())


def aiokafka_consumer(servers, topic):
    from aiokafka import AIOKafkaConsumer

    async def consume():
        async with AIOKafkaConsumer(topic, bootstrap_servers=servers, group_id=topic) as consumer:
            async for record in consumer:
                report(record.value)

    asyncio.run(consume())


def confluent_kafka_producer(servers, topic):
    from confluent_kafka import Producer

    def report_success(error, message):
        if error is None:
            report(message.value())

    producer = Producer({"bootstrap.servers": servers})
    for value in values(topic):
        producer.produce(topic, value, on_delivery=report_success)
        producer.poll(0)
        time.sleep(PAUSE_S)


def confluent_kafka_consumer(servers, topic):
    from confluent_kafka import Consumer

    consumer = Consumer({"bootstrap.servers": servers, "group.id": topic})
    consumer.subscribe([topic])
    while True:
        message = consumer.poll(1)
        if message is not None and message.error() is None:
            report(message.value())


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
