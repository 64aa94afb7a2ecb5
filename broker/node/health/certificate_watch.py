"""Reports certificates that this node uses and that end soon, and renewed ones that it cannot use."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from broker.config import NodeConfig, TlsConfig
from broker.io.key_stores import as_pem, certificates_of, file_versions, why_unusable
from broker.io.links import own_raft_address
from broker.io.tasks import OneAtATime, Spawn
from broker.node.health.problems import DEGRADED, Problem, utc

if TYPE_CHECKING:
    from raft.transport.tls import Pem

READ_EVERY_MS = 10_000
NOTICE_MS = 30 * 86_400_000
NOTICE_SHARE = 0.2
"""Of a short lifetime. Automatic renewals usually come when a third is left."""


@dataclass
class _Watched:
    """The certificate of a port, or with `trust` its authorities. `seen`: the version of the files that were read.

    `node`: set for the Raft port, which does not take a certificate that peers would refuse. `taken`: the last one that it has taken.
    """

    name: str
    tls: TlsConfig
    trust: bool = False
    node: NodeConfig | None = None
    taken: Pem | None = None
    seen: list[tuple[int, ...]] | None = None
    unusable: str = ""
    warn_ms: int = 0
    end_ms: int = 0

    def read(self) -> None:
        """Of several authorities the last to end counts, because old ones stay in bundles. Raises OSError or ValueError."""
        from cryptography import x509  # slow to import

        version = file_versions(self.tls)
        if version == self.seen and not (self.unusable and self.node):  # a refused certificate may become valid
            return
        self.unusable = why_unusable(self.tls) if self.seen is not None else ""
        self.seen = version
        self.unusable = self.unusable or self._why_refused()
        if self.unusable:
            return  # the port keeps the old certificate
        try:
            found = x509.load_pem_x509_certificates(certificates_of(self.tls, self.trust))
        except x509.InvalidVersion as error:
            raise ValueError(error) from error
        chosen = max(found, key=lambda one: one.not_valid_after_utc) if self.trust else found[0]
        start_ms, end_ms = (int(time.timestamp()) * 1000 for time in (chosen.not_valid_before_utc, chosen.not_valid_after_utc))
        self.warn_ms, self.end_ms = end_ms - min(NOTICE_MS, int((end_ms - start_ms) * NOTICE_SHARE)), end_ms

    def _why_refused(self) -> str:
        if self.node is None:
            return ""
        from broker.io.node_tls import PeerRules  # slow to import
        from raft.transport.tls import Pem

        try:
            pem = Pem(*as_pem(self.tls))
        except OSError, ValueError, TypeError:  # TypeError: an encrypted key without a password
            return ""  # they were replaced again meanwhile
        refusal = "" if self.taken is None else PeerRules.of(self.node, own_raft_address(self.node)).why_not_renewed(self.taken, pem)
        if not refusal:
            self.taken = pem
        return refusal


class CertificateWatch:
    """Reads on a thread."""

    def __init__(self, config: NodeConfig, spawn: Spawn) -> None:
        self._node_id = config.node_id
        self._next_ms = 0
        self._reading = OneAtATime(spawn)
        self._watched: list[_Watched] = []
        for via in config.open_listeners:
            self._add(f"listener {via.name}" if via.name else "the Kafka port", via.tls)
        self._add("the admin port", config.admin.tls)
        if config.cluster_enabled:
            self._add("the Raft port", config.network.tls, config)

    def _add(self, port: str, tls: TlsConfig | None, node: NodeConfig | None = None) -> None:
        if tls is not None:
            self._watched.append(_Watched(f"the certificate of {port}", tls, node=node))
            if tls.checks_clients:
                self._watched.append(_Watched(f"the authority that {port} trusts", tls, trust=True))

    def read(self) -> None:
        """Blocks."""
        for one in self._watched:
            with suppress(OSError, ValueError):  # the port reports such a file, and keeps the old certificate
                one.read()

    def run(self, now_ms: int) -> None:
        if self._watched and now_ms >= self._next_ms and not self._reading.is_running():
            self._next_ms = now_ms + READ_EVERY_MS
            self._reading.maybe_start(partial(asyncio.to_thread, self.read))

    def problems(self, wall_ms: int) -> list[Problem]:
        found = []
        for one in self._watched:
            if one.unusable and not one.trust:  # the files of a port are renewed together
                reason = f"{one.name} was replaced, but the old one stays in use: {one.unusable}"
                found.append(Problem("certificate_unusable", DEGRADED, reason, "correct the files; the node cannot start with them", self._node_id))
            if one.end_ms and wall_ms >= one.warn_ms:
                reason = f"{one.name} {'expires' if wall_ms < one.end_ms else 'expired'} at {utc(one.end_ms)}; after that, new connections fail"
                is_in_file = one.tls.ca_file if one.trust else one.tls.cert_file
                action = "renew its file" if is_in_file else "renew it in the settings, and restart the node"
                found.append(Problem("certificate_expiring", DEGRADED, reason, f"{action} (docs/guides/tls.md)", self._node_id))
        return found
