"""Makes the TLS context of a client from files."""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from functools import partial
from typing import Any

from chronik._base.pem import find_mistake
from chronik._base.tls import file_versions, tls_context
from chronik._kafka.client.settings.renewing import RenewingContext

OPTIONS = ("ca_certs", "certfile", "keyfile", "password", "cert_reqs", "check_hostname")
"""The names that Celery and its URLs use."""
_FILES = OPTIONS[:3]


def tls_of_options(options: Mapping[str, Any]) -> ssl.SSLContext:
    """The broker's certificate is checked unless they say otherwise, by default against the authorities of the system. Raises ValueError.

    New connections use the files as they are then.
    """
    unknown = sorted(options.keys() - set(OPTIONS))
    if unknown:
        raise ValueError(f"the TLS option {unknown[0]!r} is not supported; use {', '.join(OPTIONS)}")
    paths = {name: os.path.abspath(options[name]) for name in _FILES if options.get(name)}  # the program may change its directory
    if not paths:
        return _load(options)
    later = {**options, **paths, "password": options.get("password") or bytes}  # without one, OpenSSL would ask on the terminal
    return RenewingContext(partial(_load, options), partial(_load, later), partial(file_versions, list(paths.values())))


def _load(options: Mapping[str, Any]) -> ssl.SSLContext:
    ca_file, cert_file, key_file = (str(options.get(name) or "") for name in _FILES)
    try:
        context = tls_context(ca_file=ca_file or None)
        if cert_file:
            context.load_cert_chain(cert_file, key_file or None, options.get("password"))
    except OSError as error:
        files = ", ".join(filter(None, (ca_file, cert_file, key_file)))
        why = find_mistake(cert_file, key_file, ca_file) or error.strerror or error
        raise ValueError(f"the files for TLS cannot be used ({files}): {why}") from error
    checks_certificate = options.get("cert_reqs", ssl.CERT_REQUIRED) not in (ssl.CERT_NONE, "none", "CERT_NONE")
    checks_host = options.get("check_hostname", True)
    context.check_hostname = checks_certificate and bool(checks_host) and str(checks_host).lower() != "false"
    context.verify_mode = ssl.CERT_REQUIRED if checks_certificate else ssl.CERT_NONE
    return context
