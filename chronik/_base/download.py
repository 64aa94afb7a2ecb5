"""Reads a small document from an http, https or file URL. Blocks. Follows no redirect, which could lead from https to http."""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from http.client import HTTPException
from urllib import request
from urllib.error import HTTPError
from urllib.parse import urlsplit

from chronik._base.address import is_loopback
from chronik._base.tls import tls_context

BYTES_MAX = 1024 * 1024
TIMEOUT_S = 10


def download(
    url: str, tls: ssl.SSLContext | None = None, *, form: bytes | None = None, headers: Sequence[tuple[str, str]] = (), timeout_s: float = 0
) -> bytes:
    """`tls` None: trust the authorities of this machine. `form`: the body of a POST. Raises OSError or ValueError."""
    parts = urlsplit(url)
    opener = request.OpenerDirector()
    opener.addheaders = [("User-Agent", "chronik"), *headers]
    for kind in (request.FileHandler, request.HTTPHandler, request.UnknownHandler, request.HTTPErrorProcessor, request.HTTPDefaultErrorHandler):
        opener.add_handler(kind())
    if parts.scheme == "https":
        opener.add_handler(request.HTTPSHandler(context=tls or tls_context()))
    if parts.hostname and not is_loopback(parts.hostname):
        opener.add_handler(request.ProxyHandler())
    try:
        with opener.open(url, form, timeout=timeout_s or TIMEOUT_S) as response:
            document: bytes = response.read(BYTES_MAX + 1)
    except HTTPError as error:
        error.close()
        raise ValueError(f"its URL has the HTTP status {error.code}") from None
    except HTTPException as error:
        raise ValueError(f"its URL gives no valid HTTP response ({type(error).__name__})") from None
    if len(document) > BYTES_MAX:
        raise ValueError(f"it has more than {BYTES_MAX} bytes")
    return document
