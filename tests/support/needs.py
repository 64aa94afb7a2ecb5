"""Skips a test that lacks a tool. CI must run the tests that guard data, so there such a test fails instead."""

import os
from typing import NoReturn

import pytest


def lacking(reason: str) -> NoReturn:
    if os.environ.get("TEST_REQUIRE_TOOLS"):
        pytest.fail(f"{reason}; CI does not skip this test", pytrace=False)
    pytest.skip(reason)
