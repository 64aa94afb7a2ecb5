"""An application patches the standard library in its first line, and its handler uses greenlets."""

from gevent import monkey

monkey.patch_all()

import time  # noqa: E402

import gevent  # noqa: E402
from results import report  # noqa: E402

import chronik  # noqa: E402


def square(number):
    time.sleep(0.1)
    return number * number


@chronik.Topic("numbers", int).handler(group="squares", attempts=1)
def list_squares(count):
    greenlets = [gevent.spawn(square, number) for number in range(count)]
    report([one.get() for one in greenlets])
