"""A Celery application written against 0.8.0: `python -P workshop.py` sends two tasks and runs a worker. One task fails, and one never ends."""

import os
import threading

from celery import Celery

import chronik.celery  # noqa: F401 - the sources of a release are not installed, so they have no entry point

app = Celery("workshop", broker=[f"chronik://{address}/workshop" for address in os.environ["CHRONIK_URL"].split(",")])


@app.task(name="workshop.fail")
def fail():
    raise ValueError("no such part")


@app.task(name="workshop.hang")
def hang():
    threading.Event().wait()


if __name__ == "__main__":
    fail.delay()
    hang.delay()
    app.worker_main(["worker", "--pool", "threads", "--without-mingle", "--without-gossip", "--without-heartbeat"])
