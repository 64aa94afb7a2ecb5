"""Messages from the supervisor to one worker, with statistics. `admin_api.local` sends them."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from pathlib import Path

from admin_api.local import ERRORS, Answer, MessageLimits, request

log = logging.getLogger("chronik_server")


class Channel:
    """`messages` counts those that have ended, with a response or one of `errors`; `seconds` is their time. `waiting`: the others."""

    def __init__(self, name: str, path: Path, limits: MessageLimits) -> None:
        self.messages = self.waiting = self.received_bytes = 0
        self.seconds = 0.0
        self.errors = dict.fromkeys(ERRORS, 0)
        self._name, self._path, self._limits = name, path, limits
        self._last_error = ""

    async def probe(self, target: str, timeout_s: float) -> Answer:
        """Ask a worker that starts. Failures are expected, so nothing is counted."""
        return await request(self._path, target, replace(self._limits, timeout_s=timeout_s))

    async def ask(self, target: str, content: object = None, timeout_s: float = 0.0) -> Answer:
        """GET, or POST `content`. Every error is counted; the first of a series is logged."""
        now = asyncio.get_running_loop().time
        started = now()
        self.waiting += 1
        try:
            answer = await request(self._path, target, replace(self._limits, timeout_s=timeout_s or self._limits.timeout_s), content)
        finally:
            self.waiting -= 1
        self.messages += 1
        self.seconds += now() - started
        self.received_bytes += answer.received_bytes
        log.debug("IPC with %s: %s: %s after %.1f ms", self._name, target, answer.error or answer.status, (now() - started) * 1000)
        if answer.error:
            self.errors[answer.error] += 1
            if answer.error != self._last_error:
                log.warning("%s: %s", self._name, answer.json()["message"])
        self._last_error = answer.error
        return answer
