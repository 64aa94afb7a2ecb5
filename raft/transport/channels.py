"""Opens channels to other nodes."""

from __future__ import annotations

import asyncio
import ssl

import grpc

from chronik._base.address import split_address
from raft.transport.options import NetworkConfig, UnreachableError, channel_options
from raft.transport.tls import channel_credentials


async def open_channel(address: str, config: NetworkConfig) -> grpc.aio.Channel:
    """A channel that connects at its first call. Raises UnreachableError, only with `name_in_certificate`."""
    options = channel_options(config)
    if config.channel_pem is None:
        return grpc.aio.insecure_channel(address, options=options)
    if config.name_in_certificate is not None:
        # gRPC always compares a name, so it gets the one that the peer shows. It still verifies the chain.
        try:
            options.append(("grpc.ssl_target_name_override", config.name_in_certificate(await _certificate(address, config.connect_timeout_ms))))
        except (OSError, ValueError) as error:
            raise UnreachableError(f"{address} has shown no usable certificate: {error!r}", unknown=False) from None
    return grpc.aio.secure_channel(address, channel_credentials(config.channel_pem()), options=options)


async def _certificate(address: str, timeout_ms: int) -> bytes:
    """The peer's certificate (DER), not verified. Nothing is sent on this connection."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols(["h2"])
    async with asyncio.timeout(timeout_ms / 1000):
        transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, *split_address(address), ssl=context)
    try:
        if (connection := transport.get_extra_info("ssl_object")) is None:
            raise ConnectionResetError
        return bytes(connection.getpeercert(binary_form=True) or b"")
    finally:
        transport.abort()
