"""PLAIN (RFC 4616). A user of the cluster costs an expensive hash, which one thread of low priority computes for one login after the other.

The clients of a crowd share few users. So the node remembers a keyed digest of each user's right password, and hashes it only once.
"""

from __future__ import annotations

import asyncio
import hmac
import os
import sys
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from secrets import compare_digest

from broker.config import ListenerConfig
from broker.security.mechanism import CHANGED, Identity, LoginError, LoginUnavailableError, Step
from broker.security.scram import parse_plain
from chronik._kafka.security.credentials import Credential, Credentials, find_for_plain, is_password

WAITING_MAX = 500
"""Logins that wait for their hash. Further ones are closed, and clients try again."""
VERIFIED_MAX = 10_000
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
        self._digest_key = os.urandom(32)
        self._verified: dict[str, tuple[Credential, bytes]] = {}  # by user: a credential, and the digest of its password; oldest first
        self.thread = ThreadPoolExecutor(1, "logins", _lower_priority)

    async def check(self, user: str, password: str, via: ListenerConfig, gone: Callable[[], bool] = lambda: False) -> Identity:
        """Raises LoginError, and takes as long for an unknown user. `gone`: whether the client has disconnected."""
        own = via.plain_users
        if own is not None:
            if not compare_digest(own.get(user, "").encode(errors="surrogatepass"), password.encode()) or not own.get(user):
                raise LoginError(f"wrong password of {user!r}" if user in own else "unknown user", _WRONG)
            return Identity(user, "listener")
        known = mechanism, credential, exists = find_for_plain(self._users(), user)
        digest = hmac.digest(self._digest_key, password.encode(errors="surrogatepass"), "sha256")
        if exists and self._is_verified(user, credential, digest):
            return Identity(user)
        if self._waiting >= WAITING_MAX:
            raise LoginUnavailableError(f"{WAITING_MAX} clients are waiting for their login with PLAIN")

        def is_right() -> bool:
            return not gone() and (self._is_verified(user, credential, digest) or is_password(mechanism, credential, password))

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
        self._remember(user, credential, digest)
        return Identity(user)

    def _is_verified(self, user: str, credential: Credential, digest: bytes) -> bool:
        """Any thread."""
        its_credential, its_digest = self._verified.get(user, (None, b""))
        return its_credential == credential and compare_digest(its_digest, digest)

    def _remember(self, user: str, credential: Credential, digest: bytes) -> None:
        self._verified[user] = credential, digest
        if len(self._verified) > VERIFIED_MAX:
            del self._verified[next(iter(self._verified))]


def _lower_priority() -> None:
    """Requests go first. Linux has a priority for each thread; elsewhere this would be the process's."""
    if sys.platform == "linux":
        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), NICENESS)
