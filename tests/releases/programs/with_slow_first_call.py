"""The first call of a coroutine loads a model, which blocks the event loop for much longer than the timeout."""

import functools
import time

from results import report

import chronik


@functools.cache
def model():
    report("loading")
    time.sleep(12)


@chronik.Topic("numbers", int).handler(group="labels", timeout=3)
async def classify(number):
    model()
    report(number)
