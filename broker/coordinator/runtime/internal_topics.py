"""Creates `__consumer_offsets` and `__transaction_state`, with Kafka's settings, when a client first asks for a coordinator."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from broker.metadata.image import MetadataImage
from broker.metadata.operations.controller import Controller
from broker.metadata.operations.operations import NewTopic
from broker.settings import int_setting
from chronik._kafka.errors import ErrorCode, KafkaError

GROUPS_TOPIC = "__consumer_offsets"
TRANSACTIONS_TOPIC = "__transaction_state"
CREATE_TIMEOUT_MS = 5_000


class InternalTopics:
    """Creates an internal topic with as many of its replicas as there are brokers. It gains the others when the cluster grows."""

    __slots__ = ("_controller", "_image", "_settings")

    def __init__(self, controller: Controller, image: Callable[[], MetadataImage], settings: Mapping[str, object]) -> None:
        self._controller = controller
        self._image = image
        self._settings = settings

    async def ensure(self, name: str) -> None:
        """Create the topic if it does not exist. Raises KafkaError(COORDINATOR_NOT_AVAILABLE), which clients retry."""
        if name in self._image().topics:
            return
        topic = self.definition(name)
        result = (await self._controller.create_topics([topic], CREATE_TIMEOUT_MS, False))[0]
        if result.error not in (ErrorCode.NONE, ErrorCode.TOPIC_ALREADY_EXISTS):
            raise KafkaError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{name} could not be created: {result.message or result.error.name}")

    def definition(self, name: str) -> NewTopic:
        """Return the settings for creating a topic automatically: Kafka's for an internal topic, the defaults for any other."""
        settings = self._settings
        brokers = max(1, len(self._image().brokers))
        if name == GROUPS_TOPIC:
            partitions = int_setting(settings, "offsets.topic.num.partitions")
            factor = min(int_setting(settings, "offsets.topic.replication.factor"), brokers)
            configs: dict[str, str | None] = {
                "cleanup.policy": "compact",
                "compression.type": "producer",
                "segment.bytes": str(int_setting(settings, "offsets.topic.segment.bytes")),
            }
        elif name == TRANSACTIONS_TOPIC:
            partitions = int_setting(settings, "transaction.state.log.num.partitions")
            factor = min(int_setting(settings, "transaction.state.log.replication.factor"), brokers)
            configs = {
                "cleanup.policy": "compact",
                "compression.type": "uncompressed",
                "segment.bytes": str(int_setting(settings, "transaction.state.log.segment.bytes")),
                "min.insync.replicas": str(min(int_setting(settings, "transaction.state.log.min.isr"), factor)),
                "unclean.leader.election.enable": "false",
            }
        else:
            return NewTopic(name)
        return NewTopic(name, partitions, factor, {}, configs)
