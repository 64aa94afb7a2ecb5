"""Serves the `Source` of `Cluster.sql`, with the helper's own connections. `chronik.testing.sql` is the other side."""

from __future__ import annotations

from typing import Any, get_type_hints

import msgspec

from chronik._sql.errors import SqlError
from chronik._sql.kafka_source import HttpRegistry, KafkaSource
from chronik._sql.source import Source
from cli.testing.attempts import Attempt
from cli.testing.clusters import Cluster


class _Registry:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster

    def get(self, *segments: object, **query: str) -> Any:
        from cli.testing.schemas import registry_of  # slow to import

        with self._cluster.sparing_registry():
            return HttpRegistry(registry_of(self._cluster).client).get(*segments, **query)


def serve(cluster: Cluster, method: str, arguments: list[Any]) -> dict[str, Any]:
    """Arguments and result are JSON types, as msgspec makes them."""
    types = [kind for name, kind in get_type_hints(getattr(Source, method)).items() if name != "return"]
    typed = [msgspec.convert(one, kind, str_keys=True) for one, kind in zip(arguments, types, strict=True)]
    with Attempt(cluster) as client:
        try:
            return {"result": msgspec.to_builtins(getattr(KafkaSource(client, _Registry(cluster)), method)(*typed))}
        except SqlError as error:
            return {"error": [error.kind, error.text]}
