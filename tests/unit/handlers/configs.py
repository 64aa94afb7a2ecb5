"""Requests that change settings."""

from __future__ import annotations

from chronik._kafka.protocol._generated import incremental_alter_configs as incremental


def build_request(*configs: incremental.AlterableConfig, kind: int = 2, name: str = "events") -> incremental.IncrementalAlterConfigsRequest:
    resource = incremental.AlterConfigsResource(resource_type=kind, resource_name=name, configs=list(configs))
    return incremental.IncrementalAlterConfigsRequest(resources=[resource])
