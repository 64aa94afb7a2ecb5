"""kcat as a client of the scenes."""

import json

from tests.containers.engine import run


def exchange(application, inside, outside):
    """The host writes to each leader, and a container reads it."""
    for partition in "012":
        run(["kcat", *outside, "-P", "-t", "orders", "-p", partition], f"record-{partition}\n")
    check_records(application, inside)


def check_records(application, inside):
    assert sorted(application.run("kcat", *inside, "-C", "-t", "orders", "-e", "-q").split()) == ["record-0", "record-1", "record-2"]


def advertised(outside):
    return sorted(broker["name"] for broker in json.loads(run(["kcat", *outside, "-L", "-J"]))["brokers"])
