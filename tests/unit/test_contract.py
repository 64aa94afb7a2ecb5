"""docs/reference/contract.md names tests that exist."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "reference" / "contract.md").read_text()
TESTS = sorted(set(re.findall(r"`([\w/]+)::(\w*)`", PAGE)))


@pytest.mark.parametrize(("module", "words"), TESTS)
def test_the_named_test_exists(module: str, words: str) -> None:
    folder, _, name = module.rpartition("/")
    path = ROOT / "tests" / (folder or "integration") / f"test_{name}.py"
    assert re.search(rf"^ *(?:async )?def test_\w*{words}\w*\(", path.read_text(), re.MULTILINE)
