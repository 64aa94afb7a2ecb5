"""Lets Celery use Chronik as its broker. The URL's scheme is `chronik://` or, for TLS, `chroniks://`.

app = Celery("shop", broker="chronik://node1:9092")

Installing Chronik registers both schemes with Celery. Import this module to use kombu without Celery, or a copy of Chronik that is not installed.
"""

from __future__ import annotations

from chronik import _extras

_extras.require("celery", "chronik.celery")

from kombu.transport import TRANSPORT_ALIASES

from chronik._celery import worker
from chronik._celery.transport import TlsTransport as TlsTransport
from chronik._celery.transport import Transport
from chronik._kafka.client.settings.url import SCHEME, TLS_SCHEME

__all__ = ["Transport"]

TRANSPORT_ALIASES[SCHEME] = "chronik.celery:Transport"
TRANSPORT_ALIASES[TLS_SCHEME] = "chronik.celery:TlsTransport"
worker.install()  # a worker looks up its transport, and so imports this module, before it sends `worker_init`
