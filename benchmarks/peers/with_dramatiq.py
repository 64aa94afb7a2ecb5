"""An empty job on Dramatiq with Redis. Its worker is the command `dramatiq`."""

from __future__ import annotations

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker

from benchmarks.peers.journal import note_begin
from benchmarks.peers.sending import URL, send_from_threads

broker = RedisBroker(url=os.environ[URL])
dramatiq.set_broker(broker)
job = dramatiq.actor(note_begin)

if __name__ == "__main__":
    send_from_threads(job.send)
