"""Lets Celery use Chronik as its broker. Importing this module registers the URL schemes `chronik://` and, for TLS, `chroniks://`.

import chronik.celery
app = Celery("shop", broker="chronik://node1:9092")
"""

from __future__ import annotations

from importlib.util import find_spec

from chronik._base.place import how_to_install

if find_spec("celery") is None:
    _advice = how_to_install("celery", machine="install it with: pip install 'celery>=5.5'")
    raise ModuleNotFoundError(f"chronik.celery needs Celery; {_advice}", name="celery")

from kombu.transport import TRANSPORT_ALIASES

from chronik._celery import worker
from chronik._celery.transport import Transport
from chronik._kafka.client.settings.url import SCHEME, TLS_SCHEME

__all__ = ["Transport"]

TRANSPORT_ALIASES[SCHEME] = "chronik.celery:Transport"
TRANSPORT_ALIASES[TLS_SCHEME] = "chronik._celery.transport:TlsTransport"
worker.install()
