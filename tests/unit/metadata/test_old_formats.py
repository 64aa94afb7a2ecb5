"""Metadata that earlier versions have written. Never change the bytes."""

from __future__ import annotations

from base64 import b64decode

from broker.metadata.operations.machine import MetadataMachine
from broker.metadata.operations.operations import RegisterBroker
from tests.unit.metadata.support import Replica

BEFORE_TASKS = """
AQAAAAAAAAALAd0AAAAOgqR0eXBlrkNsdXN0ZXJDcmVhdGVkqmNsdXN0ZXJfaWSha4ikdHlwZbBCcm9rZXJSZWdpc3RlcmVkp25vZGVfaWQBpGhvc3SlaG9z
dDGkcG9ydM0jhKxyYWZ0X2FkZHJlc3OqaG9zdDE6OTA5M6RyYWNroXiraW5jYXJuYXRpb24BrGRpcmVjdG9yeV9pZKRkaXIxiKR0eXBlsEJyb2tlclJlZ2lz
dGVyZWSnbm9kZV9pZAKkaG9zdKVob3N0MqRwb3J0zSOErHJhZnRfYWRkcmVzc6pob3N0Mjo5MDkzpHJhY2uheKtpbmNhcm5hdGlvbgKsZGlyZWN0b3J5X2lk
pGRpcjKHpHR5cGWwQnJva2VyUmVnaXN0ZXJlZKdub2RlX2lkA6Rob3N0pWhvc3QzpHBvcnTNI4SscmFmdF9hZGRyZXNzqmhvc3QzOjkwOTOraW5jYXJuYXRp
b24DrGRpcmVjdG9yeV9pZKRkaXIzh6R0eXBlsEJyb2tlclJlZ2lzdGVyZWSnbm9kZV9pZASkaG9zdKVob3N0NKRwb3J0zSOErHJhZnRfYWRkcmVzc6pob3N0
NDo5MDkzq2luY2FybmF0aW9uBKxkaXJlY3RvcnlfaWSkZGlyNIOkdHlwZbFSZXBsaWNhR2VuZXJhdGlvbqdub2RlX2lkAapnZW5lcmF0aW9uAIOkdHlwZbFS
ZXBsaWNhR2VuZXJhdGlvbqdub2RlX2lkAqpnZW5lcmF0aW9uAIOkdHlwZbFSZXBsaWNhR2VuZXJhdGlvbqdub2RlX2lkA6pnZW5lcmF0aW9uAIOkdHlwZbFS
ZXBsaWNhR2VuZXJhdGlvbqdub2RlX2lkBKpnZW5lcmF0aW9uAIWkdHlwZaxUb3BpY0NyZWF0ZWSkbmFtZaZvcmRlcnOodG9waWNfaWTEEHRvcGljAAAAAAAA
AAAAAAGqcGFydGl0aW9uc5KSkwECBJMBAgOSkwIDAZCnY29uZmlnc4GscmV0ZW50aW9uLm1zoTWGpHR5cGWwUmVwbGljYXNBc3NpZ25lZKh0b3BpY19pZMQQ
dG9waWMAAAAAAAAAAAAAAalwYXJ0aXRpb24AqHJlcGxpY2FzkwECBKhvcmlnaW5hbJMBAgOnbGVhdmluZ5EDhaR0eXBlrFRvcGljRGVsZXRlZKh0b3BpY19p
ZMQQdG9waWMAAAAAAAAAAAAAAqRuYW1lo29sZK9wYXJ0aXRpb25fY291bnQBp3BlbmRpbmeUAQIDBIKkdHlwZa9Qcm9kdWNlcklkQmxvY2ukbmV4dM0D6IOk
dHlwZbBPcGVyYXRpb25BcHBsaWVkqnJlcXVlc3RfaWTEEHJycnJycnJycnJycnJycnKmcmVzdWx0xAGA
"""
"""A snapshot without feature levels: four brokers, a partition that is being moved, a deleted topic."""


def test_a_snapshot_from_before_tasks_is_read_and_can_still_be_read_by_its_version() -> None:
    data = b64decode(BEFORE_TASKS)
    machine = MetadataMachine()
    machine.install(20, data)
    image = machine.image
    assert {broker.node_id: (broker.incarnation, broker.feature_level) for broker in image.brokers.values()} == {n: (n, 0) for n in range(1, 5)}
    assert [(one.replicas, one.original, one.leaving) for one in image.topics["orders"].partitions] == [
        ((1, 2, 4), (1, 2, 3), (3,)),
        ((2, 3, 1), (), ()),
    ]
    assert (image.feature_level, image.tasks, image.next_producer_id) == (0, {}, 1_000)
    assert machine.snapshot() == data, "nothing new is written until it is used"


def test_brokers_of_earlier_versions_can_register() -> None:
    """They send no feature level."""
    replica = Replica()
    replica.lead()
    assert replica.run(RegisterBroker(1, "h", 9092, "h:9093", "d")).error == 0
    assert replica.machine.image.brokers[1].feature_level == 0
