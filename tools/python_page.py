"""Writes docs/reference/python.md from the docstrings and signatures of the public modules. With `--check`, it fails if the page differs."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import sys
import textwrap
from collections.abc import Iterator
from pathlib import Path
from typing import Any

PAGE = Path(__file__).parents[1] / "docs" / "reference" / "python.md"
MODULES = ("chronik", "chronik.testing", "chronik.django", "chronik.taskiq", "chronik.celery")
WITHOUT_MEMBERS = ("Transport", "Running", "Records", "Fault")
"""Users do not make them, so their constructors are left out. Only Celery calls the methods of the first."""
FIRST = ("Topic", "Record", "running", "Running", "Records", "Retry", "Reject", "TopicError", "SendError", "InvalidValueError", "sql", "read_topic")
WIDTH = 110
HEAD = """# Python

These are all public names. Modules and names that begin with `_` may change in any release. The guides explain
[topics and handlers](../guides/python.md), [SQL](../guides/sql.md), [tests](../guides/testing.md),
[Django](../guides/django.md) and [Celery](../guides/celery.md).

<!-- `make generate` writes this page from the docstrings. -->"""


def page() -> str:
    blocks = [HEAD]
    for name in MODULES:
        module = importlib.import_module(name)
        blocks.append(f"## {name}")
        for public in sorted(module.__all__, key=lambda one: FIRST.index(one) if one in FIRST else len(FIRST)):
            blocks += _entry(f"{name}.{public}", getattr(module, public))
    return "\n\n".join(blocks) + "\n"


def _entry(name: str, found: Any) -> Iterator[str]:
    yield f"### `{name}`"
    if not inspect.isclass(found):
        yield _signature(found, found.__name__)
        yield _text(found)
        return
    has_constructor = "__init__" in vars(found) and vars(found)["__init__"].__code__.co_filename.endswith(".py")
    if has_constructor and found.__name__ not in WITHOUT_MEMBERS:
        yield _signature(found.__init__, found.__name__)
    yield _text(found)
    for member, value in vars(found).items() if found.__name__ != "Transport" else ():
        function = value.fget if isinstance(value, property) else getattr(value, "__func__", value)
        if not member.startswith("_") and inspect.isfunction(function):
            yield f"#### `{found.__name__}.{member}`"
            if not isinstance(value, property):
                yield _signature(function, member)
            if function.__doc__:
                yield _text(function)


def _signature(function: Any, name: str) -> str:
    """As the source has it, with its names for types and defaults."""
    (node,) = ast.parse(textwrap.dedent(inspect.getsource(function))).body
    assert isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
    node.args.args = [one for one in node.args.args if one.arg not in ("self", "cls")]
    parameters = re.split(r", (?![^\[(]*[\])])", re.sub(r"(?<=\S)=(?=\S)", " = ", ast.unparse(node.args)))
    is_awaited = isinstance(node, ast.AsyncFunctionDef) and not node.decorator_list
    result = "" if node.returns is None or node.name == "__init__" or node.decorator_list else f" -> {ast.unparse(node.returns)}"
    start = f"{'await ' if is_awaited else ''}{name}("
    line = f"{start}{', '.join(parameters)}){result}"
    if len(line) > WIDTH:
        line = "\n".join((start, *(f"    {one}," for one in parameters), f"){result}"))
    return f"```text\n{line}\n```"


def _text(found: Any) -> str:
    """The docstring, with its sections of arguments and errors as lists."""
    if not found.__doc__:
        raise SystemExit(f"{found.__qualname__} is public, and needs a docstring")
    return "\n\n".join(map(_paragraph, inspect.cleandoc(found.__doc__).split("\n\n")))


def _paragraph(text: str) -> str:
    title, _, rest = text.partition("\n")
    if title not in ("Args:", "Attributes:", "Raises:"):
        return text
    prefix = "Raises " if title == "Raises:" else ""
    items = [" ".join(item.split()).partition(": ") for item in re.split(r"\n(?= {4}\S)", rest)]
    return "\n".join(f"- {prefix}`{name}`: {meaning}" for name, _, meaning in items)


def main() -> None:
    if "--check" not in sys.argv:
        PAGE.write_text(page(), "utf-8")
    elif PAGE.read_text("utf-8") != page():
        sys.exit(f"{PAGE.name} is not up to date; run `make generate`")


if __name__ == "__main__":
    main()
