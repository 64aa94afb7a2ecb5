"""Decides whether this cluster may write the next owner record of its prefix in a bucket (docs/adr/0093)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Sequence

from broker.metadata.image import MetadataImage
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.operation import OperationBase
from broker.metadata.records import PrefixClaimed
from broker.remote.bucket import is_directory
from chronik._kafka.errors import ErrorCode, KafkaError

TOKENS_KEPT = 64
"""A write that the bucket carries out late must still be recognised."""
TOKENS_KEPT_PER_BROKER = 3
"""All brokers may claim at once, and any of them may win. Its own later claims see its record, so its newest few tokens are enough."""


def new_token(node_id: int, unique: bytes) -> str:
    return f"{node_id}-{unique.hex()}"


def _kept(tokens: Sequence[str], brokers: Collection[int]) -> tuple[str, ...]:
    """The newest tokens of the cluster, and the newest of each broker. `tokens` and the result are oldest first."""
    counts: Counter[str] = Counter()
    names = set(map(str, brokers))
    kept: list[str] = []
    for token in reversed(tokens):
        broker = token.partition("-")[0]
        counts[broker] += 1
        if len(kept) < TOKENS_KEPT or (broker in names and counts[broker] <= TOKENS_KEPT_PER_BROKER):
            kept.append(token)
    return tuple(reversed(kept))


def _has_seen_a_record(claim: PrefixClaimed) -> bool:
    """A claim that follows no record of this cluster names the history after its own token."""
    return bool(claim.tokens) and claim.history != claim.tokens[-1]


def places_of(image: MetadataImage) -> dict[int, str]:
    return {node: f"{broker.raft_address} {broker.host}:{broker.port}" for node, broker in image.brokers.items()}


def origin_of(image: MetadataImage) -> str:
    """The id that the cluster had when it first used a bucket."""
    return next((claim.origin for claim in image.prefixes.values() if claim.tokens), image.cluster_id)


def read_only_prefixes(image: MetadataImage, *more: str) -> dict[str, PrefixClaimed]:
    """The prefixes of `image` and then `more`, without the tokens that let a cluster write there. Nodes look for tiered objects in all of them.

    A backup saves these, and a restore adds the URL that it reads. So a copy of a prefix serves in place of the one that the pointers name.
    """
    urls = [url for url in image.prefixes if url not in more] + list(more)
    return {url: PrefixClaimed(url, origin_of(image), "", ()) for url in urls}


class ClaimPrefix(OperationBase, frozen=True, omit_defaults=True):
    """Remember `token` before it is written. `seen`: the token of the newest record, "" if there is none. `force`: an administrator's decision.

    `directory`: a text that no copy of the node's data directory has, or "".
    """

    url: str
    node_id: int
    seen: str
    token: str
    force: bool = False
    directory: str = ""

    def execute(self, draft: Draft) -> OperationResult:
        image, places = draft.image, places_of(draft.image)
        before = image.prefixes.get(self.url)
        known = not self.seen or any(self.seen in claim.tokens for claim in image.prefixes.values())
        if not known and not self.force:
            raise KafkaError(ErrorCode.FENCED_INSTANCE_ID, "a copy of this cluster, or the original of this copy, has used it since")
        records_are_gone = not self.seen and before is not None and _has_seen_a_record(before)
        if records_are_gone and is_directory(self.url) and not self.force:
            raise KafkaError(ErrorCode.FENCED_INSTANCE_ID, "the directory has none of the owner records that this cluster has written there")
        directories = {node: one for node, one in before.directories.items() if node in places} if before is not None else {}
        moved = before is not None and before.places and before.places.get(self.node_id) != places.get(self.node_id)
        if self.seen and not self.force and moved and not (self.directory and self.directory == directories.get(self.node_id)):
            # The original may be idle and still run. In a real cluster, a node that has kept its address accepts the new ones.
            raise KafkaError(ErrorCode.FENCED_INSTANCE_ID, "this cluster has used it from other addresses, so these nodes may be a copy")
        earlier = [token for token in before.tokens if token != self.seen] if before is not None else []
        tokens = _kept((*earlier, *([self.seen] if self.seen and known else []), self.token), places)
        history = before.history if before is not None and self.seen and known else self.token
        draft.add(PrefixClaimed(self.url, origin_of(image), history, tokens, places, directories | {self.node_id: self.directory}))
        return OperationResult()
