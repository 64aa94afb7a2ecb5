"""Accepts sessions that peers open: checks the caller, then serves the session until either side ends it. Loop thread only."""

from __future__ import annotations

from functools import partial
from typing import Any

import grpc

from raft.api import Lane
from raft.transport.compression import Decompressor
from raft.transport.loop_calls import AcceptedCall
from raft.transport.options import (
    KEY_CLUSTER,
    KEY_COMPRESSION,
    KEY_INCARNATION,
    KEY_LANE,
    KEY_SENDER,
    KEY_TARGET,
    OUTDATED_STATUS,
    ZSTD,
    NetworkConfig,
)
from raft.transport.registry import Registry
from raft.transport.session import Session


class ExchangeService:
    """Invariant: when a peer connects again, its new session replaces the old one of that lane. The handler gets `lost` before `open`."""

    __slots__ = ("_config", "_registry")

    def __init__(self, registry: Registry, config: NetworkConfig) -> None:
        self._registry = registry
        self._config = config

    async def exchange(self, _requests: Any, context: Any) -> None:
        """The grpc method Exchange. `_requests` is unused, because reading and writing through the context costs less than an iterator."""
        registry = self._registry
        metadata = {str(key): value for key, value in (context.invocation_metadata() or ())}
        try:
            sender, target = int(metadata[KEY_SENDER]), int(metadata[KEY_TARGET])
            incarnation, lane = int(metadata[KEY_INCARNATION]), Lane(int(metadata[KEY_LANE]))
            cluster_id = bytes(metadata[KEY_CLUSTER])
        except KeyError, ValueError, TypeError:
            await context.abort(
                grpc.StatusCode.INVALID_ARGUMENT,
                "only nodes may call Exchange; the metadata must contain cluster, sender, target, incarnation and lane",
            )
            return
        if registry.handler is None or registry.stopping:
            await context.abort(grpc.StatusCode.UNAVAILABLE, f"node {registry.identity.node} is starting or stopping; try again later")
            return
        refusal = registry.refusal(cluster_id, sender, target, incarnation)
        if refusal:
            registry.note_refusal(sender, refusal)
            status = OUTDATED_STATUS if registry.is_outdated(cluster_id) else grpc.StatusCode.FAILED_PRECONDITION
            await context.abort(status, refusal)
            return
        reason = await self._serve(context, sender, lane, incarnation, metadata.get(KEY_COMPRESSION) == ZSTD)
        await context.abort(grpc.StatusCode.UNAVAILABLE, reason)

    async def _serve(self, context: Any, sender: int, lane: Lane, incarnation: int, compressed: bool) -> str:
        registry = self._registry
        identity = registry.identity
        agreed = [(KEY_COMPRESSION, ZSTD)] if compressed else []
        read = Decompressor(context.read).read if compressed else context.read
        try:
            await context.send_initial_metadata(((KEY_SENDER, str(identity.node)), (KEY_INCARNATION, str(identity.incarnation)), *agreed))
        except grpc.aio.BaseError as error:
            return f"the caller has disconnected: {error}"
        try:
            registry.observe(sender, incarnation)
            earlier = registry.incoming[lane].get(sender)
            if earlier is not None:
                earlier.end("the peer has connected again")
                registry.lost(earlier, "the peer has connected again", False)
            session = Session(sender, lane, False, incarnation, self._config.queue_bytes(lane))
            receive = registry.receiver(session)
            if isinstance(context, AcceptedCall):
                session.stream = context.stream
                read = read if compressed else partial(session.forward, context.stream, receive)
            registry.opened(session)
            reason = "the connection was lost"
            try:
                reason = await session.run(read, context.write, receive)
            finally:
                # If a new session has replaced this one, it has reported the loss.
                if registry.incoming[lane].get(sender) is session:
                    registry.lost(session, reason, False)
        except Exception as error:
            registry.fatal(error)
            raise
        return reason
