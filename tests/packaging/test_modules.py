"""The compiled modules contain no code that mypyc silently translates differently."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

from setup import COMPILED

pytestmark = pytest.mark.smoke

ROOT = Path(__file__).parents[2]
ORDERINGS = {"__lt__", "__le__", "__gt__", "__ge__"}


def pauses_in_handlers(node: ast.AST) -> Iterator[ast.expr]:
    """Each `await` and `yield` in `node` that can run while it handles an exception."""
    statements = node.body if isinstance(node, ast.ExceptHandler) else node.finalbody if isinstance(node, ast.Try) else []
    for statement in statements:
        yield from (one for one in ast.walk(statement) if isinstance(one, ast.Await | ast.Yield | ast.YieldFrom))


def methods_of(node: ast.ClassDef) -> set[str]:
    return {one.name for one in node.body if isinstance(one, ast.FunctionDef)}


def changed_meanings(tree: ast.Module) -> Iterator[str]:
    """All places that would behave differently when compiled."""
    for node in ast.walk(tree):
        if isinstance(node, ast.ClassDef) and node.keywords:
            yield f"line {node.lineno}: class {node.name} would lose its keywords, as those of msgspec's structs"
        if isinstance(node, ast.ClassDef) and "__len__" in methods_of(node) and "__bool__" not in methods_of(node):
            yield f"line {node.lineno}: an empty {node.name} would be true wherever it may also be None; give it `__bool__`"
        if isinstance(node, ast.ClassDef) and methods_of(node) & ORDERINGS and "__hash__" not in methods_of(node):
            yield f"line {node.lineno}: a {node.name} could no longer be a key, because it can be ordered; give it `__hash__`"
        if isinstance(node, ast.Return) and isinstance(node.value, ast.GeneratorExp):
            yield f"line {node.lineno}: the generator would become a whole list, also for a caller who needs only the first item; use `yield`"
        if isinstance(node, ast.BinOp) and isinstance(node.right, ast.Call) and ast.unparse(node.right.func).endswith(".keys"):
            yield f"line {node.lineno}: a frozenset with the keys of a dict gives a set, which is a TypeError; write frozenset(…) around the keys"
        for pause in pauses_in_handlers(node):
            yield f"line {pause.lineno}: the exception would stay the thread's current one, and the context of later ones; pause after the handler"
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            caught: dict[str, str] = {}
            for handler in (one for one in ast.walk(node) if isinstance(one, ast.ExceptHandler) and one.name and one.type):
                kind = ast.unparse(handler.type)
                if caught.setdefault(handler.name, kind) != kind:
                    yield f"line {handler.lineno}: `{handler.name}` is a {caught[handler.name]} above, so catching a {kind} is a TypeError; rename it"


@pytest.mark.parametrize("module", COMPILED)
def test_a_compiled_module_behaves_like_its_source(module: str) -> None:
    assert list(changed_meanings(ast.parse((ROOT / f"{module}.py").read_text()))) == []


def test_code_that_changes_its_meaning_is_found() -> None:
    function = "    def f(self):\n        try: pass\n        except A as e: pass\n        except B as e: pass\n        return a - b.keys()\n"
    text = f"class Stored(Base, array_like=True):\n{function}"
    assert [found.split(":")[0] for found in changed_meanings(ast.parse(text))] == ["line 1", "line 5", "line 6"]


def test_incomplete_special_methods_and_a_returned_generator_are_found() -> None:
    text = "class Items:\n    def __len__(self): ...\n    def __iter__(self): return (one for one in self.items)\n    def __lt__(self): ...\n"
    assert [found.split(":")[0] for found in changed_meanings(ast.parse(text))] == ["line 1", "line 1", "line 3"]


def test_a_pause_in_a_handler_is_found() -> None:
    text = "async def f():\n    try: await a\n    except A: await b\n    finally: await c\n"
    assert sorted(found.split(":")[0] for found in changed_meanings(ast.parse(text))) == ["line 3", "line 4"]
