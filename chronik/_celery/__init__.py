"""The transport for kombu, which `chronik.celery` registers (docs/adr/0112)."""

import logging

log = logging.getLogger("chronik.celery")
