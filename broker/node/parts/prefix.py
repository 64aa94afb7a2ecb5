"""Connects the ownership of remote.url (`broker.remote.ownership`) with `__meta` and with the node's periodic work. Loop thread only."""

from __future__ import annotations

import os
from pathlib import Path

from broker.io.tasks import OneAtATime
from broker.metadata.levels import RELEASE_0_3, is_finalized
from broker.metadata.operations.controller import INTERNAL_TIMEOUT_MS
from broker.metadata.operations.prefixes import ClaimPrefix, new_token, origin_of, places_of
from broker.node.parts.base import NodeBase
from broker.remote.bucket import BucketError
from broker.remote.owner import Owner
from broker.remote.ownership import FOREIGN, UNMOUNTED, Deputy, NotOwner, Ownership
from broker.remote.requests import Requests
from chronik._kafka.errors import ErrorCode, KafkaError
from raft.core.cluster_id import is_recovery_of, shown_id


def identity_of(directory: str) -> str:
    """The same in every container that mounts the directory, or "" if unknown. A disk's image keeps the inodes, so the boot counts too."""
    try:
        found = os.stat(directory)
        return f"{Path('/proc/sys/kernel/random/boot_id').read_text().strip()} {found.st_dev} {found.st_ino}"
    except OSError:
        return ""


class MetaClaims:
    """Implements `Claims`. The leader of `__meta` judges tokens, because this node's image may lag."""

    def __init__(self, base: NodeBase, url: str) -> None:
        self._base = base
        self._url = url
        self._directory = identity_of(base.directory)

    def knows(self, owner: Owner) -> bool:
        return any(owner.token in claim.tokens for claim in self._base.image().prefixes.values())

    async def successor(self, newest: Owner | None, force: bool) -> Owner:
        base = self._base
        if not is_finalized(base.image(), RELEASE_0_3):
            raise BucketError("the bucket is used after chronik upgrade finalize")
        if newest is not None and newest.origin != origin_of(base.image()):
            raise NotOwner(f"it belongs to cluster {shown_id(newest.cluster_id)}", FOREIGN)
        token = new_token(base.node_id, base.random_id()[:8])
        claim = ClaimPrefix(self._url, base.node_id, newest.token if newest else "", token, force, self._directory)
        try:
            await base.controller.submit(claim, INTERNAL_TIMEOUT_MS)
        except KafkaError as error:
            if error.code != ErrorCode.FENCED_INSTANCE_ID:
                raise BucketError(f"the cluster cannot confirm that it owns {self._url}: {error.message}") from error
            if newest is None:
                raise NotOwner(error.message, UNMOUNTED) from error
            reason = f"cluster {shown_id(newest.cluster_id)} has taken it over" if self._is_from_restore(newest) else error.message
            raise NotOwner(f"{reason} (last from {newest.address})") from error
        image = base.image()
        return Owner(newest.number + 1 if newest else 1, token, image.cluster_id, origin_of(image), base.links.own_address)

    def _is_from_restore(self, owner: Owner) -> bool:
        """Whether the record's writer was restored from this cluster's backup. A copy of the disks has the same id."""
        own_id = bytes.fromhex(self._base.image().cluster_id)
        writer_id = bytes.fromhex(owner.cluster_id)
        same_cluster = own_id == writer_id or is_recovery_of(own_id, writer_id)
        return not same_cluster and not self.knows(owner)


class Prefix:
    """Writes the owner records that no upload or deletion asks for."""

    def __init__(self, base: NodeBase, requests: Requests) -> None:
        self._base = base
        self._url = requests.url
        claims = MetaClaims(base, requests.url)
        self.ownership = Ownership(requests, claims, base.clock, base.troubles)
        self.deputy = Deputy(requests, claims, base.clock, self.ownership)
        self._settling = OneAtATime(base.tasks.spawn)
        self._accepted: tuple[object, object] = None, None

    def run(self, now_ms: int) -> None:
        """Called about twice a second."""
        if self._record_is_due(now_ms):
            self._settling.maybe_start(self.ownership.settle)

    def _record_is_due(self, now_ms: int) -> bool:
        if now_ms < self.ownership.retry_ms:
            return False
        if self.ownership.refusal:
            return True  # its cause may have ended
        claim = self._base.image().prefixes.get(self._url)
        if claim is None or not claim.tokens:
            return False  # a cluster that has never written to the prefix makes no request
        return self.ownership.owes_record(now_ms) or self._others_moved()

    def _others_moved(self) -> bool:
        """Whether brokers have addresses that the newest claim lacks. They need a node that has kept its own to accept them."""
        image = self._base.image()
        claim = image.prefixes[self._url]
        if image.brokers is self._accepted[0] and claim is self._accepted[1]:
            return False
        if claim.places != places_of(image):
            return True
        self._accepted = image.brokers, claim
        return False
