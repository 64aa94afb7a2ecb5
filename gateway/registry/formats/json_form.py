"""The ways in which Avro and Protobuf values are written as JSON."""

from __future__ import annotations

from enum import Enum, auto


class JsonForm(Enum):
    READABLE = auto()
    """For people. An optional value is itself, a decimal is its digits, fields have the schema's names, and no number is rounded."""
    NAMED_BRANCHES = auto()
    """READABLE, but an optional value is wrapped in the name of its type. The REST proxy of 0.3.0 has this form."""
    STANDARD = auto()
    """As in the JSON libraries of Avro and Protobuf for Java. A decimal is its bytes, fields have their JSON names, and floats are rounded."""
