"""The error of requests over the admin API that cannot be executed."""

from __future__ import annotations


class Refused(Exception):
    """A request that cannot be executed. `code` is for programs, the message says what happened and why, `hint` what to do."""

    def __init__(self, code: str, message: str, hint: str) -> None:
        super().__init__(message)
        self.code = code
        self.hint = hint
