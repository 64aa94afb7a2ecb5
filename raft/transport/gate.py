"""Admits only nodes to the Raft port, by their login or the name in their certificate (ADR 95). It covers every method. Loop thread only."""

from __future__ import annotations

import asyncio
import hmac
import inspect
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from functools import partial
from typing import Any

import grpc

from raft.transport.login import CHALLENGE_BYTES, PROOF, confirmation, encoded, key_of, signature
from raft.transport.options import KEY_PROOF, LOGIN_METHOD, NetworkConfig

logger = logging.getLogger("chronik_raft")

CHANNELS_MAX = 4096
"""With more, the challenge changes and all callers log in again. Open streams go on."""
WINDOW = 4096
"""Calls of one channel may overtake each other by this many."""
_QUIET_S = 10.0
_KINDS = ("unary_unary", "unary_stream", "stream_unary", "stream_stream")
_REFUSED = "only nodes may use this port, and the login has failed; that node's log has the reason"


class Gate(grpc.aio.ServerInterceptor):  # type: ignore[type-arg]
    """Invariant: no proof is accepted twice. `_used` has, for each channel, its highest number and a bit for each used one below it."""

    def __init__(self, config: NetworkConfig, relayed: Mapping[str, str]) -> None:
        """`relayed`: see `Front.callers`."""
        self._config = config
        self._relayed = relayed
        self._users = {encoded(user): (user, password) for user, password in config.passwords.items()}
        self._challenge = os.urandom(CHALLENGE_BYTES)
        self._used: dict[bytes, tuple[int, int]] = {}
        self._quiet_until_s = 0.0

    async def intercept_service(self, continuation: Callable[[Any], Awaitable[Any]], details: Any) -> Any:
        """The handlers that answer strangers read no message."""
        config, method = self._config, details.method
        if self._users and (method == LOGIN_METHOD or not config.accepts_plain):
            proof = next((bytes(value) for name, value in details.invocation_metadata or () if name == KEY_PROOF), b"")
            if method == LOGIN_METHOD and not proof:
                return grpc.stream_unary_rpc_method_handler(partial(_answer, self._challenge))
            try:
                key = self._check(proof, method)
            except PermissionError as error:
                # A proof for an earlier challenge is ordinary. A wrong password shows at the next login.
                why = "" if proof and method != LOGIN_METHOD else str(error)
                return grpc.stream_unary_rpc_method_handler(partial(self._refuse, why))
            if method == LOGIN_METHOD:
                return grpc.stream_unary_rpc_method_handler(partial(_answer, confirmation(key, proof)))
        handler = await continuation(details)
        return handler if handler is None or config.certificate_refusal is None or config.accepts_plain else self._with_certificate(handler)

    def _check(self, proof: bytes, method: str) -> bytes:
        """Return the key of the caller. Raises PermissionError."""
        if len(proof) < PROOF.size:
            raise PermissionError("it did not log in; if it is a node, give it the same protocols for its listeners")
        (channel_id, number, signed), name = PROOF.unpack_from(proof), proof[PROOF.size :]
        if name not in self._users:
            text = f"{name.decode(errors='replace')!r:.100} is not the user of this node"
            raise PermissionError(f"{text}; give all nodes one user, or name each in super.users and with user_NAME for PLAIN")
        user, password = self._users[name]
        key = key_of(user, password, self._challenge)
        if not hmac.compare_digest(signed, signature(key, channel_id, number, method)):
            raise PermissionError(f"wrong password of {user!r}")
        highest, bits = self._used.get(channel_id, (0, 1))
        if number > highest:
            highest, bits = number, bits << min(number - highest, WINDOW) & (1 << WINDOW) - 1
        if highest - number >= WINDOW or bits >> highest - number & 1:
            raise PermissionError(f"a proof of {user!r} was repeated")
        self._used[channel_id] = highest, bits | 1 << highest - number
        if len(self._used) > CHANNELS_MAX:
            self._challenge, self._used = os.urandom(CHALLENGE_BYTES), {}
        return key

    def _with_certificate(self, handler: Any) -> Any:
        """gRPC shows the certificate only to the handler."""
        kind = next(one for one in _KINDS if getattr(handler, one))
        serve = getattr(handler, kind)

        async def answer(request: Any, context: Any) -> Any:
            await self._check_certificate(context)
            return await serve(request, context)

        async def answers(request: Any, context: Any) -> AsyncIterator[Any]:
            await self._check_certificate(context)
            async for one in serve(request, context):
                yield one

        return handler._replace(**{kind: answers if inspect.isasyncgenfunction(serve) else answer})

    async def _check_certificate(self, context: Any) -> None:
        certificates, refusal = context.auth_context().get("x509_pem_cert"), self._config.certificate_refusal
        if why := refusal(certificates[0]) if certificates and refusal is not None else "it has no certificate":
            await self._refuse(why, None, context)

    async def _refuse(self, why: str, _requests: Any, context: Any) -> None:
        now_s = asyncio.get_running_loop().time()
        if why and now_s >= self._quiet_until_s:
            self._quiet_until_s = now_s + _QUIET_S
            logger.warning("the Raft port has refused %s: %s", self._relayed.get(context.peer(), context.peer()), why)
        await context.abort(grpc.StatusCode.UNAUTHENTICATED, _REFUSED)


async def _answer(data: bytes, _requests: Any, _context: Any) -> bytes:
    return data
