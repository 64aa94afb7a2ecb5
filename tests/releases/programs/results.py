"""Lets a program tell its test what it has done. The runner copies this module beside the program."""

import json
import os

FILE = "results"


def report(result):
    """Append a result that JSON can hold. One write keeps those of several threads and processes apart."""
    descriptor = os.open(FILE, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    try:
        os.write(descriptor, json.dumps(result).encode() + b"\n")
    finally:
        os.close(descriptor)
