"""Each call waits a moment, and then holds the GIL for a part of its timeout. Together they hold it for much longer."""

import ctypes
import time

from results import report

import chronik


@chronik.Topic("numbers", int).handler(group="conversions", timeout=5)
def convert(number):
    time.sleep(0.1)
    ctypes.PyDLL(None).sleep(2)  # PyDLL keeps the GIL
    report(number)
