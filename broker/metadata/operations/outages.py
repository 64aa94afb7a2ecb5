"""The record of an outage of all nodes, after which the cluster may have forgotten what running clients remember (docs/adr/0157). Pure."""

from __future__ import annotations

from collections.abc import Mapping

from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_9, is_finalized
from broker.metadata.operations.draft import Draft
from broker.metadata.operations.producer_ids import block_start
from broker.metadata.records import OutageNoted
from broker.metadata.terms import term_after


def next_outage(image: MetadataImage, is_loss: bool, now_ms: int, incarnations: Mapping[int, int] | None = None) -> OutageNoted:
    """Return the record of an outage that ends now. `is_loss`: there is evidence that the disks have gone back."""
    last = image.outage
    number = block_start(image.next_producer_id + 1, now_ms)
    return OutageNoted(
        number=number,
        loss_number=number if is_loss else last.loss_number,
        first_epoch=term_after(last.first_epoch, now_ms, now_ms),
        incarnations=dict(incarnations or {}),
    )


def maybe_note_outage(draft: Draft, node_id: int, is_loss: bool) -> None:
    """Note the outage that a broker reports before its new process is registered, unless another broker has reported it already."""
    image = draft.image
    last = image.outage
    is_same_outage = last.incarnations.get(node_id) == image.brokers[node_id].incarnation
    is_new_loss = is_loss and last.loss_number != last.number
    if is_finalized(image, RELEASE_0_9) and (is_new_loss or not is_same_outage):
        incarnations = {broker.node_id: broker.incarnation for broker in image.brokers.values()}
        draft.add(next_outage(image, is_loss, draft.policy.wall_time_ms(), incarnations))
