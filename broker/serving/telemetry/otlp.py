"""Reads gauges and sums from OpenTelemetry's MetricsData, version 1. Clients of Kafka send no other kinds."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from functools import cache
from itertools import islice
from typing import Any, NamedTuple

from chronik._kafka.errors import ErrorCode, KafkaError

POINTS_MAX = 500
ELEMENTS_MAX = 4 * POINTS_MAX
"""Messages that are looked at. Java wraps each point in three others."""
ATTRIBUTES_MAX = 8
CHARACTERS_MAX = 512
"""Of the name and the attributes of one point."""
_LABEL = re.compile(r"[a-zA-Z][a-zA-Z0-9_.-]*")
_CUMULATIVE = 2

# Only the fields that are read: name -> (number, type). [] marks a list.
_MESSAGES = {
    "Data": {"resources": (1, "[]Resource")},
    "Resource": {"scopes": (2, "[]Scope")},
    "Scope": {"metrics": (2, "[]Metric")},
    "Metric": {"name": (1, "bytes"), "gauge": (5, "Numbers"), "sum": (7, "Numbers")},
    "Numbers": {"points": (1, "[]Point"), "temporality": (2, "int32"), "monotonic": (3, "bool")},
    "Point": {"double": (4, "double"), "integer": (6, "sfixed64"), "attributes": (7, "[]Attribute")},
    "Attribute": {"key": (1, "bytes"), "value": (2, "Value")},
    "Value": {"text": (1, "bytes"), "integer": (3, "int64")},
}


class Series(NamedTuple):
    """`attributes`: sorted, with names that are valid for labels of Prometheus."""

    name: str
    is_counter: bool
    attributes: tuple[tuple[str, str], ...]


@cache
def _data_class() -> Any:
    from google.protobuf import descriptor_pb2, descriptor_pool, message_factory

    file = descriptor_pb2.FileDescriptorProto(name="otlp.proto")
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        for field_name, (number, written) in fields.items():
            field = message.field.add(name=field_name, number=number)
            type_ = written.removeprefix("[]")
            field.label = field.LABEL_OPTIONAL if type_ == written else field.LABEL_REPEATED
            if type_ in _MESSAGES:
                field.type, field.type_name = field.TYPE_MESSAGE, f".{type_}"
            else:
                field.type = getattr(field, f"TYPE_{type_.upper()}")
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("Data"))


def read_values(payload: bytes, is_wanted: Callable[[str], bool]) -> tuple[dict[Series, float], bool]:
    """Return the values of the wanted metrics, and whether all are within the limits. Raises KafkaError(INVALID_RECORD)."""
    from google.protobuf.message import DecodeError

    try:
        data = _data_class().FromString(payload)
    except DecodeError:
        raise KafkaError(ErrorCode.INVALID_RECORD, "The metrics are not in the format of OpenTelemetry.") from None
    elements = list(islice(_elements(data, is_wanted), ELEMENTS_MAX + 1))
    points = list(filter(None, elements))
    complete = len(elements) <= ELEMENTS_MAX and len(points) <= POINTS_MAX
    values = {}
    for name, is_counter, point in points[:POINTS_MAX]:
        attributes = _attributes(point, CHARACTERS_MAX - len(name))
        value = float(point.double or point.integer)
        if attributes is None:
            complete = False
        elif math.isfinite(value):  # Java's averages are NaN while nothing happens
            values[Series(name, is_counter, attributes)] = value
    return values, complete


def _elements(data: Any, is_wanted: Callable[[str], bool]) -> Iterator[tuple[str, bool, Any] | None]:
    """Yield (name, is a counter, point), and None for each enclosing message, so that the caller can limit empty ones too."""
    for resource in data.resources:
        yield None
        for scope in resource.scopes:
            yield None
            for metric in scope.metrics:
                yield None
                name = metric.name.decode(errors="replace")
                if is_wanted(name):
                    is_counter = metric.sum.monotonic and metric.sum.temporality == _CUMULATIVE
                    for point in metric.sum.points or metric.gauge.points:
                        yield name, is_counter, point


def _attributes(point: Any, characters_left: int) -> tuple[tuple[str, str], ...] | None:
    """None if they cannot become labels."""
    if len(point.attributes) > ATTRIBUTES_MAX:
        return None
    found = {}
    for attribute in point.attributes:
        key, value = attribute.key.decode(errors="replace"), attribute.value
        if not _LABEL.fullmatch(key):
            return None
        text = str(value.integer) if value.HasField("integer") else value.text.decode(errors="replace")
        characters_left -= len(key) + len(text)
        if text:  # for Prometheus, an empty label is a missing one
            found[key.replace(".", "_").replace("-", "_")] = text
    return tuple(sorted(found.items())) if characters_left >= 0 else None
