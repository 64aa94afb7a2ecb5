"""Compiles the regular expressions of clients. They have RE2's syntax, as in Kafka, and match in linear time."""

from __future__ import annotations

from collections.abc import Callable

from chronik._base.patterns import PatternError, compile_pattern
from chronik._kafka.errors import ErrorCode, KafkaError

EXPRESSION_BYTES_MAX = 4096
PROGRAM_BYTES_MAX = 1 << 20
"""Memory limit of a compiled expression. A larger one is refused as invalid."""


def matcher(expression: str, program_bytes_max: int = PROGRAM_BYTES_MAX) -> tuple[Callable[[str], object], int]:
    """Function that matches a whole name, and its number of instructions. Raises KafkaError(INVALID_REGULAR_EXPRESSION)."""
    if len(expression.encode(errors="surrogatepass")) > EXPRESSION_BYTES_MAX:
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"The regular expression is longer than {EXPRESSION_BYTES_MAX} bytes.")
    try:
        pattern = compile_pattern(expression, program_bytes_max)
    except PatternError as error:
        reason = str(error)[:200]
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"The regular expression is not valid in RE2's syntax: {reason}") from None
    return pattern.fullmatch, pattern.instructions
