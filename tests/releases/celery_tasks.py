"""The recorded tasks of Celery: one that is done, a dead letter, two that wait, a delayed one, and the binding of a named exchange.

A script, so that a release writes them with its own transport: `python -P celery_tasks.py SOURCES BOOTSTRAP`.
"""

import sys
from datetime import UTC, datetime
from importlib import import_module

from celery import Celery
from kombu import Exchange, Queue

TASKS = Queue("celery")
VIDEOS = Queue("videos", Exchange("media", "topic"), "video.#")


def app_of(bootstrap):
    import_module("chronik.celery")
    return Celery("shop", broker=[f"chronik://{address}" for address in bootstrap.split(",")], set_as_current=False)


def take(connection, queue, count):
    """The next messages of a queue, which the caller must acknowledge."""
    messages = []
    with connection.Consumer([queue], on_message=messages.append, accept=["json"]):
        while len(messages) < count:
            connection.drain_events(timeout=60)
    return messages


def write(bootstrap):
    with app_of(bootstrap) as app:
        app.send_task("shop.work", ["done"])
        app.send_task("shop.work", ["dead"])
        with app.connection() as connection:
            done, dead = take(connection, TASKS, 2)
            done.ack()
            dead.reject()
            VIDEOS(connection.default_channel).declare()
        app.send_task("shop.work", ["delayed"], eta=datetime(2200, 1, 1, tzinfo=UTC))
        app.send_task("shop.work", ["waiting"], {"price": "12 €"}, task_id="first")
        app.send_task("shop.encode", ["old"], exchange="media", routing_key="video.large", task_id="second")


if __name__ == "__main__":
    sys.path.insert(0, sys.argv[1])
    write(sys.argv[2])
