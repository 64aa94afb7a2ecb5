"""List of all served APIs; creates what their handlers share."""

from __future__ import annotations

from collections.abc import Callable
from secrets import randbelow
from types import ModuleType

from broker.handlers import (
    add_offsets_to_txn,
    add_partitions_to_txn,
    alter_configs,
    alter_partition_reassignments,
    alter_replica_log_dirs,
    alter_user_scram_credentials,
    api_versions,
    create_acls,
    create_partitions,
    create_topics,
    delete_acls,
    delete_groups,
    delete_records,
    delete_topics,
    describe_acls,
    describe_client_quotas,
    describe_cluster,
    describe_configs,
    describe_groups,
    describe_log_dirs,
    describe_producers,
    describe_quorum,
    describe_topic_partitions,
    describe_transactions,
    describe_user_scram_credentials,
    elect_leaders,
    end_txn,
    fetch,
    find_coordinator,
    heartbeat,
    incremental_alter_configs,
    init_producer_id,
    join_group,
    leave_group,
    list_config_resources,
    list_groups,
    list_offsets,
    list_partition_reassignments,
    list_transactions,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    produce,
    sasl_authenticate,
    sasl_handshake,
    sync_group,
    txn_offset_commit,
    unregister_broker,
    write_txn_markers,
)
from broker.handlers.broker import Broker
from broker.handlers.fetch_session import FetchSessionCache
from broker.handlers.large_requests import LargeRequests
from broker.handlers.services import Services
from broker.io.timer_wheel import TimerWheel
from broker.memory import UNBOUNDED_BYTES, MemoryBudget
from broker.network.dispatcher import Dispatcher
from broker.network.phases import Sampler
from broker.settings import int_setting

ASSIGNMENT_BYTES_MAX = 8 * 1024 * 1024
"""Size limit of SyncGroup, which contains the assignments of all members of a group."""

HANDLERS: tuple[ModuleType, ...] = (
    produce,
    fetch,
    list_offsets,
    metadata,
    api_versions,
    create_topics,
    delete_topics,
    init_producer_id,
    offset_for_leader_epoch,
    describe_configs,
    create_partitions,
    describe_cluster,
    incremental_alter_configs,
    alter_configs,
    list_config_resources,
    delete_records,
    describe_log_dirs,
    alter_replica_log_dirs,
    elect_leaders,
    alter_partition_reassignments,
    list_partition_reassignments,
    describe_quorum,
    describe_topic_partitions,
    unregister_broker,
    find_coordinator,
    join_group,
    sync_group,
    heartbeat,
    leave_group,
    offset_commit,
    offset_fetch,
    describe_groups,
    list_groups,
    delete_groups,
    offset_delete,
    add_partitions_to_txn,
    add_offsets_to_txn,
    end_txn,
    txn_offset_commit,
    write_txn_markers,
    describe_producers,
    describe_transactions,
    list_transactions,
    sasl_handshake,
    sasl_authenticate,
    describe_client_quotas,
    describe_user_scram_credentials,
    alter_user_scram_credentials,
    describe_acls,
    create_acls,
    delete_acls,
)


def _new_session_id() -> int:
    return 1 + randbelow(2**31 - 1)


def register_all(
    broker: Broker,
    dispatcher: Dispatcher,
    new_session_id: Callable[[], int] = _new_session_id,
    budget: MemoryBudget | None = None,
    sampler: Sampler | None = None,
) -> Services:
    """Register all handlers at `dispatcher`. Returns the objects that they share. Without `budget`, memory is not limited. Without `sampler`, the
    phases of requests are counted without a clock."""
    slots = int_setting(broker.settings, "max.incremental.fetch.session.cache.slots")
    sessions = FetchSessionCache(broker.clock.now_ms, new_session_id, slots)
    budget = budget if budget is not None else MemoryBudget(UNBOUNDED_BYTES)
    services = Services(broker, dispatcher, TimerWheel(broker.clock), sessions, budget, sampler if sampler is not None else Sampler(lambda: 0))
    large = LargeRequests(dispatcher, budget, services.long_responses.thread)
    dispatcher.register(module.route(services) for module in HANDLERS)
    dispatcher.routes[sync_group.KEY].request_bytes_max = ASSIGNMENT_BYTES_MAX
    for one in dispatcher.routes.values():
        large.wrap(one)
    return services
