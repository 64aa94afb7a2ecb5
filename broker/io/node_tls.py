"""The certificates of the Raft port. The files are looked at for each new connection, so a node without any does no work for them."""

from __future__ import annotations

import logging
import threading

from broker.config import TlsConfig
from broker.io.key_stores import as_pem, file_versions, load_files, why_unusable
from chronik._kafka.errors import TlsError
from raft.transport.tls import Pem
from wal.system import tls_context

log = logging.getLogger("chronik_cluster")


class NodeCertificates:
    """Any thread. The constructor raises TlsError."""

    def __init__(self, config: TlsConfig) -> None:
        self._config = config
        self._lock = threading.Lock()
        self._seen = file_versions(config)
        try:
            self._pem = Pem(*as_pem(config))
        except (OSError, ValueError, TypeError) as error:
            raise TlsError(why_unusable(config) or f"TLS between nodes: {error}") from error

    def check(self) -> None:
        """Raise TlsError if OpenSSL refuses the files. It also refuses weak certificates with which gRPC works."""
        if problem := why_unusable(self._config):
            raise TlsError(problem)

    def current(self) -> Pem:
        """Invalid files, such as a new certificate whose key has not arrived yet, are tried again when they change."""
        with self._lock:
            versions = file_versions(self._config)
            if versions != self._seen:
                self._seen = versions
                self._renew()
            return self._pem

    def _renew(self) -> None:
        try:
            pem = Pem(*as_pem(self._config))
            load_files(tls_context(server=True), self._config)  # gRPC would take any bytes, and then fail each handshake
        except (OSError, ValueError, TypeError) as error:  # TypeError: an encrypted key without a password
            log.warning("the new TLS files of the Raft port cannot be used (%s); new connections still get the old certificate", error)
            return
        if file_versions(self._config) == self._seen:  # otherwise other files were checked than were read
            self._pem = pem
            log.info("new connections between nodes get the new certificate in %s", self._config.cert_file)
