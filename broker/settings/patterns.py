"""Compiles the regular expressions of clients. They have RE2's syntax, as in Kafka, and match in linear time."""

from __future__ import annotations

from collections.abc import Callable

from chronik._kafka.errors import ErrorCode, KafkaError

EXPRESSION_BYTES_MAX = 4096
PROGRAM_BYTES_MAX = 1 << 20
"""Memory limit of a compiled expression. A larger one is refused as invalid."""


def matcher(expression: str, program_bytes_max: int = PROGRAM_BYTES_MAX) -> tuple[Callable[[str], object], int]:
    """Function that matches a whole name, and its number of instructions. Raises KafkaError(INVALID_REGULAR_EXPRESSION)."""
    import re2  # here, because few requests need it and it takes some ms

    options = re2.Options()
    options.max_mem = program_bytes_max
    options.log_errors = False
    options.never_capture = True
    try:
        if len(expression.encode()) > EXPRESSION_BYTES_MAX:
            raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"The regular expression is longer than {EXPRESSION_BYTES_MAX} bytes.")
        program = re2.compile(expression, options)
    except (re2.error, UnicodeEncodeError) as error:
        reason = error.args[0].decode(errors="replace") if isinstance(error.args[0], bytes) else str(error)
        raise KafkaError(ErrorCode.INVALID_REGULAR_EXPRESSION, f"The regular expression is not valid in RE2's syntax: {reason[:200]}") from None
    re2.purge()  # it would keep the last 128
    return program.fullmatch, program.programsize
