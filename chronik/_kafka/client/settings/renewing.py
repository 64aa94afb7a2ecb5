"""A TLS context for clients that run longer than their certificates and authorities last."""

from __future__ import annotations

import logging
import ssl
from collections.abc import Callable
from typing import Any

log = logging.getLogger("chronik")


class RenewingContext(ssl.SSLContext):
    """Passes each new connection to a context of the files as they are now. Any thread.

    Files that cannot be used, such as a certificate whose key has not arrived yet, leave the last context in use until they change again.
    """

    def __new__(cls, *_: object) -> RenewingContext:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self, first: Callable[[], ssl.SSLContext], again: Callable[[], ssl.SSLContext], version: Callable[[], object]) -> None:
        """`first` and `again` load the files, and raise OSError or ValueError. `version` changes when they must be loaded again."""
        self._again = again
        self._version = version
        self._seen = version()
        self._context = first()
        self.check_hostname = self._context.check_hostname  # http.client looks at these two
        self.verify_mode = self._context.verify_mode

    def current(self) -> ssl.SSLContext:
        version = self._version()
        if version != self._seen:
            try:
                self._context = self._again()
            except (OSError, ValueError) as error:
                log.warning("new connections keep the earlier certificates: %s", error)
            self._seen = version
        return self._context

    def get_ca_certs(self, binary_form: bool = False) -> Any:
        return self.current().get_ca_certs(binary_form)

    def wrap_socket(self, *arguments: Any, **options: Any) -> ssl.SSLSocket:
        return self.current().wrap_socket(*arguments, **options)

    def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
        return self.current().wrap_bio(*arguments, **options)
