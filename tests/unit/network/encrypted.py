"""A listener with TLS."""

from __future__ import annotations

import asyncio
import ssl
from pathlib import Path

import pytest

from broker.config import ListenerConfig, TlsConfig
from broker.io.clock import LoopClock
from broker.network.dispatcher import Dispatcher
from broker.network.listener import KafkaListener
from broker.network.pressure import Pressure
from broker.network.stats import NetworkStats
from tests.support.certificates import make_authority, make_certificate


async def started(folder: Path) -> tuple[Path, KafkaListener]:
    authority = make_authority(folder)
    certificate, key = make_certificate(authority, "node")
    listener = KafkaListener(Dispatcher(NetworkStats()), LoopClock(asyncio.get_running_loop()), NetworkStats(), Pressure())
    await listener.start("127.0.0.1", 0, via=ListenerConfig(tls=TlsConfig(str(certificate), str(key))))
    return authority, listener


def first_message() -> bytes:
    """A client's first message."""
    out = ssl.MemoryBIO()
    client = ssl.create_default_context().wrap_bio(ssl.MemoryBIO(), out, server_hostname="localhost")
    with pytest.raises(ssl.SSLWantReadError):
        client.do_handshake()
    return out.read()
