"""The selection of `make test`, which must stay below five minutes on two cores. The gate also runs all that this leaves out.

An entry is a file below `tests/`, or `FILE::WORDS` for its tests with these words in their names. Slow and long tests are never quick.
`tests/durations.tsv` has the time of each file.
"""

WITH_NODES = (
    # Kafka's clients, and the broker
    "integration/test_acknowledgement.py::before_a_majority_has_fsynced",
    "integration/test_acls.py",
    "integration/test_clients.py",
    "integration/test_consumer_groups.py",
    "integration/test_groups.py::test_administration",
    "integration/test_retention.py",
    # Admin API and gateway
    "integration/test_admin.py",
    "integration/test_rest_proxy.py",
    # Jobs
    "integration/test_celery.py::acknowledge_requeue_reject",
    "integration/test_key_order.py",
    "integration/test_share_groups.py",
    "topics/test_handlers.py::each_group_gets",
    "topics/test_handlers.py::the_last_exception",
    "topics/test_reading.py",
    # SQL
    "integration/test_export.py::types_of_a_dataclass",
    # The fixture, and the packages
    "testing/test_cluster.py",
    "testing/test_settings.py",
    "packaging/test_modules.py",
)
"""The only tests with real nodes that `make test` runs."""

LEFT_OUT = (
    "property/test_permissions.py",
    "property/test_protocol_codec.py",
    "property/test_sql.py",
    "property/test_wal_faults.py",
    "simulation/test_dead_nodes.py",
    "simulation/test_older_copy.py",
    "unit/cli/testing/test_error_responses.py",
    "unit/client/test_settings.py",
    "unit/formats/test_avro.py",
    "unit/fuzz/test_typed.py",
    "unit/partition/test_thinning.py",
    "unit/partition/test_timestamps.py",
    "unit/protocol/test_headers.py",
    "unit/raft/test_distance.py",
    "unit/raft/test_many_groups.py",
    "unit/raft/transport/test_stream.py",
    "unit/registry/test_api.py",
    "unit/shares/test_key_limits.py",
    "unit/shares/test_touching.py",
    "unit/shares/test_waiting.py",
    "unit/sql/test_columns.py",
    "unit/sql/test_export.py",
    "unit/sql/test_export_columns.py",
    "unit/sql/test_export_upserts.py",
    "unit/sql/test_loading.py",
    "unit/sql/test_loading_files.py",
    "unit/sql/test_schemas.py",
    "unit/sql/test_surprises.py",
    "unit/test_backup.py",
    "unit/test_backup_keeping.py",
    "unit/test_resumed_restore.py",
    "unit/wal/test_disks.py",
)
"""The tests without nodes that `make test` does not run."""
