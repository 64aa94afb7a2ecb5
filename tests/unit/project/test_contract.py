"""docs/reference/contract.md names tests that exist, and CI runs them."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.plugins.tiers import cited

ROOT = Path(__file__).parents[3]
TESTS = sorted((file, words) for file, all_words in cited().items() for words in all_words)


def is_long(marks: ast.expr) -> bool:
    """Whether all cases are marked. Further cases of a test, such as more seeds, may be long."""
    return any(ast.unparse(mark) == "pytest.mark.long" for mark in getattr(marks, "elts", [marks]))


@pytest.mark.parametrize(("file", "words"), TESTS)
def test_the_named_tests_exist_and_run_in_ci(file: str, words: str) -> None:
    tree = ast.parse((ROOT / "tests" / file).read_text())
    functions = [one for one in ast.walk(tree) if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef)]
    named = [one for one in functions if re.fullmatch(rf"test_\w*{words}\w*", one.name)]
    of_file = [one.value for one in tree.body if isinstance(one, ast.Assign) and ast.unparse(one.targets[0]) == "pytestmark"]
    assert named
    assert [one.name for one in named if any(map(is_long, [*of_file, *one.decorator_list]))] == []
