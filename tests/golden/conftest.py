"""The flag that rewrites the golden traces."""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    try:
        parser.addoption("--rewrite-golden", action="store_true", default=False, help="write the traces of golden scenarios anew")
    except ValueError:
        pass  # already added by another folder of golden files
