"""PLAIN (RFC 4616). A user of the cluster costs an expensive hash, which one thread of low priority computes for one login after the other."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from secrets import compare_digest

from broker.config import ListenerConfig
from broker.security.mechanism import CHANGED, Identity, LoginError, LoginUnavailableError, Step
from broker.security.scram import parse_plain
from chronik._kafka.security.credentials import Credentials, find_for_plain, is_password

WAITING_MAX = 500
"""Logins that wait for their hash. Further ones are closed, and clients try again."""
NICENESS = 10
_WRONG = "Authentication failed: Invalid username or password"


class Plain:
    def __init__(self, check: Callable[[str, str], Awaitable[Identity]]) -> None:
        self._check = check

    async def respond(self, message: bytes) -> Step:
        return Step(identity=await self._check(*parse_plain(message)))


class Passwords:
    """One per node. `users` returns those of the cluster."""

    def __init__(self, users: Callable[[], Credentials]) -> None:
        self._users = users
        self._waiting = 0
        self.thread = ThreadPoolExecutor(1, "logins", _lower_priority)

    async def check(self, user: str, password: str, via: ListenerConfig, gone: Callable[[], bool] = lambda: False) -> Identity:
        """Raises LoginError, and takes as long for an unknown user. `gone`: whether the client has disconnected."""
        own = via.plain_users
        if own is not None:
            if not compare_digest(own.get(user, "").encode(errors="surrogatepass"), password.encode()) or not own.get(user):
                raise LoginError(f"wrong password of {user!r}" if user in own else "unknown user", _WRONG)
            return Identity(user, "listener")
        if self._waiting >= WAITING_MAX:
            raise LoginUnavailableError(f"{WAITING_MAX} clients are waiting for their login with PLAIN")
        known = mechanism, credential, exists = find_for_plain(self._users(), user)

        def is_right() -> bool:
            return not gone() and is_password(mechanism, credential, password)

        self._waiting += 1
        try:
            right = await asyncio.get_running_loop().run_in_executor(self.thread, is_right)
        finally:
            self._waiting -= 1
        if gone():
            raise LoginError("the client has disconnected")
        if exists and find_for_plain(self._users(), user) != known:
            raise LoginError(CHANGED, _WRONG)
        if not (right and exists):
            raise LoginError(f"wrong password of {user!r}" if exists else "unknown user", _WRONG)
        return Identity(user)


def _lower_priority() -> None:
    """Requests go first. Linux has a priority for each thread; elsewhere this would be the process's."""
    if sys.platform == "linux":
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), NICENESS)
