"""Gets the tokens for a source with OAUTHBEARER, with the client credentials grant (RFC 6749, section 4.4)."""

from __future__ import annotations

import asyncio

import msgspec

from broker.metadata.mirrors import SourceAccess
from chronik._kafka.security.client_access import request_grant

RETRY_S = 5.0


class BearerTokens:
    """All connections to a source share a token for half of its life, and a failure for RETRY_S."""

    def __init__(self, access: SourceAccess) -> None:
        self._access = access
        self._lock = asyncio.Lock()
        self._token = self._problem = ""
        self._until_s = 0.0

    async def get(self) -> str:
        """Raises ConnectionError, without any secret."""
        loop = asyncio.get_running_loop()
        async with self._lock:
            if loop.time() >= self._until_s:
                try:
                    grant = await asyncio.to_thread(request_grant, self._access)
                except (OSError, ValueError, msgspec.DecodeError) as error:
                    self._problem = f"the issuer gives no token: {error}; check sasl.oauthbearer.token.endpoint.url, the client id and its secret"
                    self._until_s = loop.time() + RETRY_S
                else:
                    self._token, self._problem = grant.access_token, ""
                    self._until_s = loop.time() + grant.expires_in / 2
        if self._problem:
            raise ConnectionError(self._problem)
        return self._token

    def on_refused(self) -> None:
        """The issuer may have revoked the token, or changed its keys."""
        self._until_s = min(self._until_s, asyncio.get_running_loop().time() + RETRY_S)
