"""Reports certificates that this node uses and that end soon, and renewed ones that it cannot use."""

from __future__ import annotations

import asyncio
import os
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from broker.config import NodeConfig, TlsConfig
from broker.io.tasks import OneAtATime, Spawn
from broker.network.tls import why_unusable
from broker.node.health.problems import DEGRADED, Problem, utc

READ_EVERY_MS = 10_000
NOTICE_MS = 30 * 86_400_000
NOTICE_SHARE = 0.2
"""Of a short lifetime. Automatic renewals usually come when a third is left."""


@dataclass
class _Watched:
    """`reloaded`: its port uses a replaced file without a restart. `seen`: the version of the file that was read."""

    name: str
    tls: TlsConfig
    trust: bool = False
    reloaded: bool = False
    seen: list[tuple[int, int]] | None = None
    unusable: str = ""
    warn_ms: int = 0
    end_ms: int = 0

    def read(self) -> None:
        """Of several authorities the last to end counts, because old ones stay in bundles. Raises OSError or ValueError."""
        from cryptography import x509  # slow to import

        from broker.io.key_stores import certificates_of

        paths = filter(os.path.exists, (self.tls.cert_file, self.tls.key_file) if self.reloaded else ())
        version = [(file.st_mtime_ns, file.st_ino) for file in map(os.stat, paths)]
        if version == self.seen:
            return
        self.unusable = why_unusable(self.tls) if self.seen is not None else ""
        self.seen = version
        if self.unusable:
            return  # the port keeps the old certificate
        try:
            found = x509.load_pem_x509_certificates(certificates_of(self.tls, self.trust))
        except x509.InvalidVersion as error:
            raise ValueError(error) from error
        chosen = max(found, key=lambda one: one.not_valid_after_utc) if self.trust else found[0]
        start_ms, end_ms = (int(time.timestamp()) * 1000 for time in (chosen.not_valid_before_utc, chosen.not_valid_after_utc))
        self.warn_ms, self.end_ms = end_ms - min(NOTICE_MS, int((end_ms - start_ms) * NOTICE_SHARE)), end_ms


class CertificateWatch:
    """Reads on a thread. What a port loads only at the start is read once, so a renewed file does not hide the old certificate."""

    def __init__(self, config: NodeConfig, spawn: Spawn) -> None:
        self._node_id = config.node_id
        self._next_ms = 0
        self._reading = OneAtATime(spawn)
        self._watched: list[_Watched] = []
        for via in config.open_listeners:
            self._add(f"listener {via.name}" if via.name else "the Kafka port", via.tls, reloads=True)
        self._add("the admin port", config.admin.tls, reloads=True)
        if config.cluster_enabled:
            self._add("the Raft port", config.network.tls, reloads=False)

    def _add(self, port: str, tls: TlsConfig | None, reloads: bool) -> None:
        if tls is not None:
            self._watched.append(_Watched(f"the certificate of {port}", tls, reloaded=reloads and bool(tls.cert_file)))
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
            if one.unusable:
                reason = f"{one.name} was replaced, but the old one stays in use: {one.unusable}"
                found.append(Problem("certificate_unusable", DEGRADED, reason, "correct the files; the node cannot start with them", self._node_id))
            if one.end_ms and wall_ms >= one.warn_ms:
                reason = f"{one.name} {'expires' if wall_ms < one.end_ms else 'expired'} at {utc(one.end_ms)}; after that, new connections fail"
                action = "renew it" if one.reloaded else "renew it, and restart the node"
                found.append(Problem("certificate_expiring", DEGRADED, reason, f"{action} (docs/guides/tls.md)", self._node_id))
        return found
