"""Verifies the bearer tokens of one issuer, and keeps its keys current. Loop thread only; a thread of its own loads the keys.

Keys are loaded when a token needs them: they are too old, or none fits. Anybody can send such a token, so the pause between loads doubles until
the keys change. While the issuer fails, the last keys stay in use.
"""

from __future__ import annotations

import asyncio
import logging
import threading
from concurrent.futures import Future
from typing import TYPE_CHECKING

from broker.config import Issuer
from broker.io.clock import wall_time_ms
from broker.security.mechanism import Identity, LoginUnavailableError
from wal.troubles import Trouble, Troubles

if TYPE_CHECKING:
    from broker.security.bearer import SigningKey

log = logging.getLogger("chronik_server")

WAIT_S = 10
NO_KEYS = Trouble("issuer_failing", "check the issuer and its URL; the log has the reason", expires_ms=300_000)
"""It expires, because only a login makes the node try again."""


class BearerVerifier:
    """`_problem`: why the last load failed, or "". Times are those of the event loop."""

    def __init__(self, issuer: Issuer, troubles: Troubles | None = None) -> None:
        self._troubles = troubles or Troubles()
        self._issuer = issuer
        self._keys: list[SigningKey] | None = None
        self._loading: asyncio.Task[None] | None = None
        self._problem = ""
        self._pause_ms = issuer.backoff_ms
        self._next_load_s = self._stale_s = 0.0

    async def verify(self, token: str) -> Identity:
        """Raises LoginError, whose text never contains the token; LoginUnavailableError if the keys could never be loaded."""
        if asyncio.get_running_loop().time() >= self._stale_s:
            self.maybe_load()
            if self._keys is None or not self._problem:
                await self._loaded()
        if self._keys is None:
            raise LoginUnavailableError("the keys of the token issuer are not loaded")
        from broker.security.bearer import UnknownKeyError, check_token

        try:
            return check_token(token, self._issuer, self._keys, wall_time_ms())
        except UnknownKeyError:
            self.maybe_load()
            if self._loading is None:
                raise
        await self._loaded()
        return check_token(token, self._issuer, self._keys, wall_time_ms())

    def maybe_load(self) -> None:
        """Begin to load the keys, unless that is running or has just been done."""
        loop = asyncio.get_running_loop()
        if self._loading is None and loop.time() >= self._next_load_s:
            self._loading = loop.create_task(self._load())

    def stop(self) -> None:
        if self._loading is not None:
            self._loading.cancel()

    async def _loaded(self) -> None:
        if self._loading is not None:
            await asyncio.wait([self._loading], timeout=WAIT_S)

    async def _load(self) -> None:
        issuer, loop = self._issuer, asyncio.get_running_loop()
        result: Future[list[SigningKey]] = Future()
        result.set_running_or_notify_cancel()
        try:
            # Not an executor: a node that stops would wait for an issuer that hangs.
            threading.Thread(target=_read_keys, args=(issuer, result), name="issuer-keys", daemon=True).start()
            keys = await asyncio.wrap_future(result)
        except (OSError, ValueError) as error:
            effect = "the last keys stay in use" if self._keys else "nobody can log in with a token"
            self._troubles.report(NO_KEYS, f"the keys of token issuer {issuer.label} cannot be loaded, so {effect}", issuer.jwks_url)
            if str(error) != self._problem:
                log.warning("cannot load the keys of token issuer %s, so %s: %s", issuer.label, effect, error)
            self._problem = str(error)
        else:
            if keys:
                self._troubles.clear(NO_KEYS, issuer.jwks_url)
            else:
                self._troubles.report(NO_KEYS, f"token issuer {issuer.label} has no usable keys, so nobody can log in with a token", issuer.jwks_url)
            if keys != self._keys:
                self._pause_ms = issuer.backoff_ms
            if keys != self._keys or self._problem:
                log.log(logging.INFO if keys else logging.WARNING, "usable keys of token issuer %s: %d", issuer.label, len(keys))
            self._keys, self._problem = keys, ""
            self._stale_s = loop.time() + issuer.refresh_ms / 1000
        finally:
            self._loading = None
            self._next_load_s = loop.time() + self._pause_ms / 1000
            self._pause_ms = min(max(1, 2 * self._pause_ms), issuer.backoff_ms_max)


def _read_keys(issuer: Issuer, result: Future[list[SigningKey]]) -> None:
    """The imports take long, too."""
    try:
        from broker.io.key_stores import trusting
        from broker.security.bearer import parse_keys
        from chronik._base.download import download

        needs_own_trust = issuer.ca_file and issuer.jwks_url.lower().startswith("https:")
        result.set_result(parse_keys(download(issuer.jwks_url, trusting(issuer.ca_file, issuer.ca_password) if needs_own_trust else None)))
    except Exception as error:  # noqa: BLE001 - raised again on the loop
        result.set_exception(error)
