"""TLS on an HTTP port. It also accepts plain connections, so that probes need no certificate; `admin_api.access` refuses their other requests."""

from __future__ import annotations

import asyncio
import logging
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from broker.config import TlsConfig
from broker.network.tls import Certificates, Handshakes
from wal import system

log = logging.getLogger("chronik_server")

HANDSHAKES_MAX = 64
STALLED_S = 0.5
"""This port has few places for handshakes, so a few clients that stall must not hold them for long."""


def certificates(config: TlsConfig) -> Certificates:
    """A client's certificate is one of several logins, so it is never required. Raises TlsError."""
    return Certificates(config, optional=True)


class TlsPort:
    def __init__(self, config: TlsConfig) -> None:
        self._certificates = certificates(config)
        self._handshakes = Handshakes(sys.maxsize, partial(log.debug, "admin port: %s"), HANDSHAKES_MAX, accepts_plain=True, stalled_s=STALLED_S)

    def protocol(self, create: Callable[..., Any], **options: Any) -> asyncio.Protocol:
        """Stands before the protocol `create(**options)`."""
        return _Opening(partial(self._open, partial(create, **options)))

    def _open(self, create: Callable[[], Any], transport: asyncio.Transport) -> None:
        if system.is_unix_socket(transport.get_extra_info("socket")):
            protocol = create()
            transport.set_protocol(protocol)
            protocol.connection_made(transport)
            return
        self._certificates.refresh()
        self._handshakes.begin(transport, self._certificates.context, create)

    def stop(self) -> None:
        self._handshakes.stop()


class _Opening(asyncio.Protocol):
    def __init__(self, opened: Callable[[asyncio.Transport], None]) -> None:
        self._opened = opened

    def connection_made(self, transport: Any) -> None:
        self._opened(transport)
