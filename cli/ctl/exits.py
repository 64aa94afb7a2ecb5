"""Exit codes of `kraft-ctl`, and the errors that lead to them."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum


class Exit(IntEnum):
    OK = 0
    FAILED = 1
    USAGE = 2
    UNREACHABLE = 3
    NOT_FOUND = 4
    DENIED = 5


_REGISTRY_EXITS = {400: Exit.USAGE, 401: Exit.DENIED, 403: Exit.DENIED, 404: Exit.NOT_FOUND, 422: Exit.USAGE}


class CommandError(Exception):
    """Ends the command with `code`. The text says what happened, why, and what to do."""

    def __init__(self, code: Exit, text: str) -> None:
        super().__init__(text)
        self.code = code


def usage(text: str) -> CommandError:
    return CommandError(Exit.USAGE, text)


def warn(text: str) -> None:
    """For input that is valid, but probably not what was meant."""
    print(f"warning: {text}", file=sys.stderr)


@contextmanager
def reading(source: str) -> Iterator[None]:
    """Report the ValueError of a reader of `chronik._values` as a mistake in `source`: a flag, variable or file."""
    try:
        yield
    except ValueError as error:
        raise usage(f"{source}: {error}") from None


def explain(error: Exception) -> CommandError | None:
    """Convert an error of the Kafka client, or of a file, to a CommandError; None for errors of this program."""
    if isinstance(error, CommandError):
        return error
    if isinstance(error, OSError) and error.filename is not None:
        return usage(f"{error.filename}: {error.strerror}")
    if "gateway.registry.errors" in sys.modules:
        from gateway.registry.errors import RegistryError

        if isinstance(error, RegistryError):
            return CommandError(_REGISTRY_EXITS.get(error.status, Exit.FAILED), str(error))
    if "chronik._kafka.client.errors" not in sys.modules:
        return None  # the client was not used, and is slow to import
    from chronik._kafka.client.connection.connection import UnsupportedApiError
    from chronik._kafka.client.errors import DENIED, NOT_FOUND, RefusedError, UnreachableError
    from chronik._kafka.protocol.errors import ProtocolError

    if isinstance(error, UnreachableError):
        return CommandError(Exit.UNREACHABLE, str(error))
    if isinstance(error, RefusedError):
        return CommandError(Exit.DENIED if error.code in DENIED else Exit.NOT_FOUND if error.code in NOT_FOUND else Exit.FAILED, str(error))
    if isinstance(error, UnsupportedApiError):
        return CommandError(Exit.FAILED, str(error))
    if isinstance(error, ProtocolError):
        return CommandError(Exit.FAILED, f"a broker sent an invalid response: {error}")
    return None
