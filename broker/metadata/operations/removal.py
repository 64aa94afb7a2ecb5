"""Operation that removes a broker for good."""

from __future__ import annotations

from broker.metadata import records as r
from broker.metadata.operations.draft import Draft, OperationResult
from broker.metadata.operations.operation import OperationBase
from chronik._kafka.errors import ErrorCode, KafkaError


class UnregisterBroker(OperationBase, frozen=True, omit_defaults=True):
    """Remove a broker permanently: its data directory is never accepted again.

    A running broker is removed only if it is `drained`, that is, if no partition is assigned to it. Its process then stops.
    """

    node_id: int
    drained: bool = False

    def execute(self, draft: Draft) -> OperationResult:
        if self.node_id not in draft.image.brokers:
            raise KafkaError(ErrorCode.BROKER_ID_NOT_REGISTERED, f"Broker ID {self.node_id} is not currently registered.")
        if self.drained:
            for topic in draft.image.topics.values():
                for partition in topic.partitions:
                    if self.node_id in (*partition.replicas, *partition.original, *partition.leaving):
                        text = f"Broker {self.node_id} still has a replica of {topic.name}-{partition.partition}."
                        raise KafkaError(ErrorCode.INVALID_REQUEST, text)
        elif draft.policy.available is not None and self.node_id in draft.policy.available():
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Broker {self.node_id} is running; stop it before it is removed.")
        draft.add(r.BrokerUnregistered(self.node_id))
        draft.reset_load()
        return OperationResult()
