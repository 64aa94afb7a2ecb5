"""Compiles the regular expressions of users for matching in linear time, so that none can occupy a node.

The engine is RE2, as in Kafka. Where it is not installed for lack of a wheel (pyproject.toml), Rust's `regex` takes its place, which comes with
pydantic. Both are imported at their first use, because that takes some ms and few requests need them.
"""

from __future__ import annotations

from collections.abc import Callable
from importlib.util import find_spec
from typing import NamedTuple

Test = Callable[[str], object]
"""Returns something true if the text matches, and otherwise None."""


class PatternError(Exception):
    """The expression is invalid, too large, or needs backtracking. The text is the engine's reason."""


class Pattern(NamedTuple):
    """A compiled expression. `instructions` measures the most work for one character."""

    search: Test
    fullmatch: Test
    instructions: int


def compile_pattern(expression: str, program_bytes_max: int) -> Pattern:
    """Raises PatternError."""
    try:
        expression.encode()
    except UnicodeEncodeError as error:
        raise PatternError(str(error)) from None
    if find_spec("re2") is None:
        return _with_rust(expression)
    return _with_re2(expression, program_bytes_max)


def literal(text: str) -> str:
    """Return the expression that matches exactly `text`, in a form that both engines read."""
    return "".join(rf"\x{ord(one):02x}" if one.isascii() and not one.isalnum() else one for one in text)


def _with_re2(expression: str, program_bytes_max: int) -> Pattern:
    import re2

    options = re2.Options()
    options.max_mem = program_bytes_max
    options.log_errors = False
    options.never_capture = True
    try:
        program = re2.compile(expression, options)
    except re2.error as error:
        reason = error.args[0]
        raise PatternError(reason.decode(errors="replace") if isinstance(reason, bytes) else str(error)) from None
    re2.purge()  # it would keep the last 128
    return Pattern(program.search, program.fullmatch, program.programsize)


def _with_rust(expression: str) -> Pattern:
    """This engine has a fixed limit of 10 MiB for a program, and does not report its size."""
    return Pattern(_rust_search(expression), _rust_search(rf"\A(?:{expression})\z"), len(expression))


def _rust_search(expression: str) -> Test:
    from pydantic_core import SchemaError, SchemaValidator, core_schema

    try:
        validator = SchemaValidator(core_schema.str_schema(pattern=expression, regex_engine="rust-regex"))
    except SchemaError as error:
        last_line = str(error).splitlines()[-1]
        raise PatternError(last_line.strip().removeprefix("SchemaError: ").removeprefix("error: ")) from None
    return lambda text: validator.isinstance_python(text) or None
