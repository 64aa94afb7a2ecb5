"""Exit codes of the commands for a running cluster, and the errors that lead to them."""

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


@contextmanager
def explained() -> Iterator[None]:
    """For a caller that handles an error of the Kafka client, such as a wrong setting, like any other CommandError."""
    try:
        yield
    except Exception as error:
        known = explain(error)
        if known is None or known is error:
            raise
        raise known from error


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
    from chronik._kafka.client.errors import DENIED, NOT_FOUND, Cause, ClientError, NetworkError, RefusedError, UnreachableError
    from chronik._kafka.client.settings.errors import SettingError
    from chronik._kafka.errors import ErrorCode
    from chronik._kafka.records.reader import RecordError
    from cli.ctl.advice import ADVICE, FLAGS

    if isinstance(error, RecordError):
        return CommandError(Exit.FAILED, str(error))
    if not isinstance(error, ClientError):
        return None
    if isinstance(error, SettingError):
        exits: dict[Cause | None, Exit] = {Cause.NO_CONTEXT: Exit.NOT_FOUND, Cause.NO_ISSUER: Exit.UNREACHABLE, Cause.DENIED: Exit.DENIED}
        return CommandError(exits.get(error.cause, Exit.USAGE), error.worded(FLAGS))
    if isinstance(error, UnreachableError | NetworkError):
        return CommandError(Exit.UNREACHABLE, error.advised(ADVICE))
    if isinstance(error, RefusedError) and error.code == ErrorCode.INVALID_CONFIG:
        from cli.ctl.setting_advice import advice_for

        return CommandError(Exit.FAILED, "; ".join(filter(None, (error.advised(ADVICE), advice_for(error.message or "")))))
    code = error.code if isinstance(error, RefusedError) else None
    return CommandError(Exit.DENIED if code in DENIED else Exit.NOT_FOUND if code in NOT_FOUND else Exit.FAILED, error.advised(ADVICE))
