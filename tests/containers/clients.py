"""What the tests in Docker and in pods share: their mark, and kcat as a client."""

import json
import os

import pytest

from tests.containers import machine
from tests.containers.programs import run

ON_A_TEST_MACHINE = pytest.mark.skipif(machine.STATE not in os.environ, reason="`make containers` runs it")
CONSOLE = {"headers": {"Chronik-Console": "1"}, "trust_env": False, "timeout": 60}
"""The settings of an HTTP client that acts as the console's page."""


def advertised(bootstrap):
    return sorted(broker["name"] for broker in json.loads(run(["kcat", *bootstrap, "-L", "-J", "-m", 30]))["brokers"])
