"""Nodes prove to each other that they know a password, which is never sent (ADR 95). `gate` is the side of the server. Loop thread only.

A caller fetches the server's challenge, and both derive a key from it and the password. Each call then carries a proof that is valid once.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
import os
import struct
from functools import lru_cache
from typing import Any

import grpc

from raft.transport.headers import failure
from raft.transport.options import KEY_PROOF, LOGIN_METHOD, NetworkConfig, same_bytes

Metadata = tuple[tuple[str, bytes], ...]

CHALLENGE_BYTES = 32
PROOF = struct.Struct(">16sQ32s")
"""Random id of the channel, number of the call, signature. The name of the user follows."""
_ITERATIONS = 4096
"""As for SCRAM: the cost of trying one password on a recorded proof."""


@lru_cache(maxsize=1024)
def key_of(user: str, password: str, challenge: bytes) -> bytes:
    return hashlib.pbkdf2_hmac("sha256", encoded(password), b"chronik node login" + challenge + encoded(user), _ITERATIONS)


def encoded(text: str) -> bytes:
    return text.encode(errors="surrogatepass")


def signature(key: bytes, channel_id: bytes, number: int, method: str) -> bytes:
    return hmac.digest(key, b"call" + channel_id + number.to_bytes(8, "big") + encoded(method), "sha256")


def confirmation(key: bytes, proof: bytes) -> bytes:
    """The server's answer to a right proof, which shows that it knows the password, too."""
    return hmac.digest(key, b"confirmation" + proof, "sha256")


class ChannelLogin:
    """The login of one channel. It does nothing if this node has no user."""

    __slots__ = ("_channel", "_config", "_id", "_key", "_lock", "_number")

    def __init__(self, channel: grpc.aio.Channel, config: NetworkConfig) -> None:
        self._channel = channel
        self._config = config
        self._id = os.urandom(16)
        self._key = b""
        self._lock = asyncio.Lock()
        self._number = 0

    async def metadata(self, method: str) -> Metadata:
        """For one call of `method`; logs in first if necessary. Raises AioRpcError. The caller sets the time limit."""
        if self._config.login is None:
            return ()
        user, password = self._config.login
        if not self._key:
            async with self._lock:
                self._key = self._key or await self._log_in(user, password)
        return self._proof(user, self._key, method)

    def forget(self) -> None:
        """Log in again before the next call, because the server may have a new challenge."""
        self._key = b""

    def _proof(self, user: str, key: bytes, method: str) -> Metadata:
        self._number += 1
        return ((KEY_PROOF, PROOF.pack(self._id, self._number, signature(key, self._id, self._number, method)) + encoded(user)),)

    async def _log_in(self, user: str, password: str) -> bytes:
        call: Any = self._channel.unary_unary(LOGIN_METHOD, request_serializer=same_bytes, response_deserializer=same_bytes)
        try:
            challenge = await call(b"")
        except grpc.aio.AioRpcError as error:
            if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                raise _refusal("it has no login between nodes; give all nodes the same protocols for their listeners") from None
            raise
        key = key_of(user, password, challenge[:CHALLENGE_BYTES])
        metadata = self._proof(user, key, LOGIN_METHOD)
        if not hmac.compare_digest(await call(b"", metadata=metadata), confirmation(key, metadata[0][1])):
            raise _refusal("it could not prove that it knows the password of this node; check that the address is that of a node")
        return key


def _refusal(text: str) -> grpc.aio.AioRpcError:
    return failure(grpc.StatusCode.UNAUTHENTICATED, text)
