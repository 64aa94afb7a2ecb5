"""Registers Chronik's URL schemes with kombu, so that a Celery application needs no import of Chronik.

kombu has no entry points for transports. But it loads those of serializers when Celery is imported, so this module is one of them.
It runs in every Celery program, whatever its broker, and kombu catches no error. So it only names the transports, and imports none.
It lies outside the package `chronik` for the same reason: a user's module of that name, or an older release, can come first on the import path.
"""

import logging

TRANSPORTS = {"chronik": "chronik.celery:Transport", "chroniks": "chronik.celery:TlsTransport"}
NO_SERIALIZER = (None, None, "application/x-chronik-none")
"""The value of the entry point: an encoder, a decoder and a content type. kombu leaves out the first two if they are None."""

try:
    from kombu.transport import TRANSPORT_ALIASES

    for scheme, transport in TRANSPORTS.items():
        TRANSPORT_ALIASES.setdefault(scheme, transport)
except Exception as error:  # noqa: BLE001 - a later kombu may differ in any way, and programs with other brokers must still start
    logging.getLogger("chronik.celery").warning("This version of kombu does not accept the scheme chronik:// (%r); upgrade Chronik to use it", error)
