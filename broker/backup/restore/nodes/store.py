"""The store as a restore sees it: requests wait for as long as its fault can pass by itself."""

from __future__ import annotations

import math
import time
from dataclasses import replace
from functools import partial

from broker.backup.archive import BackupError
from broker.backup.restore.nodes.report import REPEAT_S, say
from broker.config import RemoteConfig
from broker.remote.access import BucketAccess
from broker.remote.bucket import Bucket, Patience, TransientError, open_bucket
from wal import system

TROUBLE_S = 15.0
"""A fault counts as ended when no request has failed for this long."""


class PatientStore:
    """Any thread may use it."""

    def __init__(self, remote: RemoteConfig, url: str) -> None:
        self.access = BucketAccess(open=partial(open_bucket, patience=Patience(math.inf, self._failed)))
        self._remote = replace(remote, url=url)
        self._trouble = ""
        self._failed_s = -math.inf
        self._said_s = -math.inf

    def open(self) -> Bucket:
        """Raises BackupError and BucketError."""
        url = self._remote.url
        if url.startswith("file://") and not system.path_of_url(url).is_dir():
            raise BackupError(f"{url} is not a directory")
        return self.access.open(self._remote)

    @property
    def trouble(self) -> str:
        """The first error of the present fault, or ""."""
        return self._trouble if time.monotonic() - self._failed_s < TROUBLE_S else ""

    def _failed(self, error: TransientError) -> None:
        self._trouble = self.trouble or str(error)
        self._failed_s = time.monotonic()
        if self._failed_s - self._said_s >= REPEAT_S:
            self._said_s = self._failed_s
            say(f"The restore waits for the store, and goes on when it answers: {error}")
