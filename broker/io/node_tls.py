"""The certificates of the Raft port. The files are looked at for each new connection, so a node without any does no work for them."""

from __future__ import annotations

import logging
import ssl
import threading
from contextlib import suppress
from typing import NamedTuple

from broker.config import NodeConfig, Peers, TlsConfig
from broker.io.key_stores import as_pem, file_versions, load_files, why_unusable
from chronik._base.address import split_address
from chronik._kafka.errors import TlsError
from raft.transport.tls import Pem, caller_context, refusal_in, server_context
from wal.system import tls_context

log = logging.getLogger("chronik_cluster")


class PeerRules(NamedTuple):
    """What other nodes demand of this node's certificate, if they are configured like it. `host`: its name for them; "" if they accept any."""

    host: str = ""
    needs_certificates: bool = True
    peers: Peers | None = None

    @classmethod
    def of(cls, config: NodeConfig, own_address: str) -> PeerRules:
        network = config.network
        verifies_hosts = network.tls is not None and network.tls.verifies_hosts
        return cls(split_address(own_address)[0] if verifies_hosts else "", network.needs_certificates, network.peers)

    def refusal(self, pem: Pem) -> str:
        """Why a node with these files would refuse them from another; "" if it would not. Makes a handshake in memory."""
        to_server, to_caller = ssl.MemoryBIO(), ssl.MemoryBIO()
        try:
            caller = caller_context(pem, bool(self.host)).wrap_bio(to_caller, to_server, server_hostname=self.host or None)
            server = server_context(pem, self.needs_certificates).wrap_bio(to_server, to_caller, server_side=True)
            for side in (caller, server) * 3:
                with suppress(ssl.SSLWantReadError):
                    side.do_handshake()
        except ssl.SSLCertVerificationError as error:
            return refusal_in(error)
        except (OSError, ValueError) as error:  # grpcio may work with them, and `why_unusable` reports broken files
            log.debug("the certificate of the Raft port was not verified: %s", error)
        return ""

    def why_not_renewed(self, old: Pem, new: Pem) -> str:
        """Why `new` must not replace `old`. If this node would refuse its old files, too, its own trust says nothing about that of its peers."""
        from broker.security.node_certificates import certificate_refusal

        refusal = self.refusal(new)
        if refusal and not self.refusal(old):
            return f"the other nodes would refuse it ({refusal}); it needs an authority that they trust, this node's host name and valid dates"
        by_name = self.peers and certificate_refusal(self.peers, old.chain)
        refusal = by_name(new.chain) if by_name else ""
        return refusal and f"the other nodes would refuse it: {refusal}"


class NodeCertificates:
    """Any thread. The constructor raises TlsError. `_refusal`: why the files were not taken when they were last read."""

    def __init__(self, config: TlsConfig, rules: PeerRules | None = None) -> None:
        self._config = config
        self._rules = rules or PeerRules()
        self._refusal = ""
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
        """Invalid files, such as a new certificate whose key has not arrived yet, are tried again when they change.

        Refused ones are tried each time, because a certificate may become valid.
        """
        with self._lock:
            versions = file_versions(self._config)
            if versions != self._seen or self._refusal:
                self._seen = versions
                self._renew()
            return self._pem

    def _renew(self) -> None:
        refused_before, self._refusal = self._refusal, ""
        try:
            pem = Pem(*as_pem(self._config))
            load_files(tls_context(server=True), self._config)  # gRPC would take any bytes, and then fail each handshake
        except (OSError, ValueError, TypeError) as error:  # TypeError: an encrypted key without a password
            log.warning("the new TLS files of the Raft port cannot be used (%s); new connections still get the old certificate", error)
            return
        self._refusal = self._rules.why_not_renewed(self._pem, pem)
        if self._refusal:
            if self._refusal != refused_before:
                log.warning("the Raft port keeps its old certificate, and does not take the new one: %s", self._refusal)
        elif file_versions(self._config) == self._seen:  # otherwise other files were checked than were read
            self._pem = pem
            log.info("new connections between nodes get the new certificate in %s", self._config.cert_file)
