"""Quotas in the metadata."""

from broker.metadata.levels import QUOTAS
from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import RegisterBroker
from broker.metadata.operations.quotas import AlterQuotas, QuotaChange
from chronik._kafka.errors import ErrorCode
from tests.unit.metadata.support import Replica


def test_quotas_wait_for_all_nodes_and_survive_a_snapshot():
    entity = (("client-id", None), ("user", "ann"))
    change = AlterQuotas((QuotaChange(entity, (("request_percentage", 2.5),)),))
    replica = Replica()
    replica.lead()
    for level, error in ((QUOTAS - 1, ErrorCode.UNSUPPORTED_VERSION), (QUOTAS, 0)):
        assert replica.machine.image.feature_level == 0
        replica.run(RegisterBroker(1, "h", 9092, "h:9093", "d", feature_level=level))
        assert replica.run(change).items[0].error == error
    restored = MetadataMachine()
    restored.install(replica.machine.applied_index, replica.machine.snapshot())
    assert (restored.image.quotas, restored.image.feature_level) == ({entity: {"request_percentage": 2.5}}, QUOTAS)
