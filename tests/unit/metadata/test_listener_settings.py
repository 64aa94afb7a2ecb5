"""Settings of listeners that are changed while the cluster runs."""

import pytest

from broker.metadata.operations.operations import ConfigChange, RegisterBroker, SetConfigs
from broker.metadata.records import AdvertisedListener
from chronik._kafka.errors import ErrorCode
from tests.unit.metadata.support import Replica


@pytest.mark.parametrize("key", ["ssl.truststore.location", "listener.name.out.ssl.client.auth", "listener.name.out.plain.sasl.jaas.config"])
def test_with_named_listeners_they_can_only_be_removed(key):
    def change(value):
        return replica.run(SetConfigs(4, "1", (ConfigChange(key, value),))).error

    replica = Replica()
    replica.lead()
    replica.run(RegisterBroker(1, "h", 9092, "h:9093", "d"))
    assert change("old") == ErrorCode.NONE
    replica.run(RegisterBroker(1, "h", 9092, "h:9093", "d", listeners=(AdvertisedListener("OUT", "h", 9092),)))
    assert change("new") == ErrorCode.INVALID_CONFIG
    assert change(None) == ErrorCode.NONE
    assert not replica.machine.image.broker_configs.get(1)
