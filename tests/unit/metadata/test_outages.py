"""Brokers report an outage of all nodes with their registration (docs/adr/0157)."""

from broker.metadata.builder import ImageBuilder, image_records
from broker.metadata.image import MetadataImage
from broker.metadata.levels import RELEASE_0_8, RELEASE_0_9
from broker.metadata.operations.draft import ControllerPolicy, Draft
from broker.metadata.operations.operations import RegisterBroker
from broker.metadata.terms import TERMS_BEGIN_MS

NOW_MS = TERMS_BEGIN_MS + 5_000_000


class Cluster:
    def __init__(self, level=RELEASE_0_9):
        self.image = MetadataImage(feature_level=level)
        for node in (1, 2, 3):
            self.register(node, 1)

    def register(self, node, incarnation, **fields):
        """Returns the last outage."""
        draft = Draft(self.image, ControllerPolicy(wall_time_ms=lambda: NOW_MS))
        operation = RegisterBroker(node, "host", 1, "host:2", f"d{node}", incarnation=incarnation, feature_level=RELEASE_0_9, **fields)
        operation.execute(draft)
        self.image = draft.image
        return self.image.outage


def test_the_brokers_of_one_outage_note_it_once():
    cluster = Cluster()
    first = cluster.register(1, 2, after_outage=True)
    assert (first.number, first.loss_number, first.first_epoch) == (NOW_MS * 1000, 0, 5_000)
    assert cluster.image.next_producer_id == first.number
    assert cluster.register(1, 2, after_outage=True) == cluster.register(2, 2, after_outage=True) == first
    assert cluster.register(1, 3, after_outage=True).number > first.number


def test_a_copy_makes_it_a_loss_which_later_outages_remember():
    cluster = Cluster()
    first = cluster.register(1, 2, after_outage=True)
    loss = cluster.register(2, 2, after_outage=True, is_copy=True)
    assert loss.loss_number == loss.number > first.number
    assert cluster.register(3, 2, after_outage=True, is_copy=True) == loss
    later = cluster.register(2, 3, after_outage=True)
    assert later.number > later.loss_number == loss.number


def test_a_snapshot_has_the_outage():
    cluster, builder = Cluster(), ImageBuilder(MetadataImage())
    outage = cluster.register(1, 2, after_outage=True)
    for record in image_records(cluster.image):
        builder.apply(record)
    assert builder.image(0).outage == outage


def test_nothing_is_noted_before_the_upgrade_is_finalized():
    assert not Cluster(RELEASE_0_8).register(1, 2, after_outage=True, is_copy=True).number
