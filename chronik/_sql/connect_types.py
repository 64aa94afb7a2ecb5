"""The names with which Kafka Connect and Debezium say what a value means, in JSON and in Avro."""

from __future__ import annotations

import pyarrow as pa

_CONNECT = "org.apache.kafka.connect.data."
_DEBEZIUM = "io.debezium.time."
TIMES = {
    f"{_CONNECT}Date": pa.date32(),
    f"{_CONNECT}Time": pa.time32("ms"),
    f"{_CONNECT}Timestamp": pa.timestamp("ms", "UTC"),
    f"{_DEBEZIUM}Date": pa.date32(),
    f"{_DEBEZIUM}Time": pa.time32("ms"),
    f"{_DEBEZIUM}MicroTime": pa.time64("us"),
    f"{_DEBEZIUM}NanoTime": pa.time64("ns"),
    f"{_DEBEZIUM}Timestamp": pa.timestamp("ms"),
    f"{_DEBEZIUM}MicroTimestamp": pa.timestamp("us"),
    f"{_DEBEZIUM}NanoTimestamp": pa.timestamp("ns"),
}
"""These are integers in the data."""
DECIMAL = f"{_CONNECT}Decimal"
VARIABLE_DECIMAL = "io.debezium.data.VariableScaleDecimal"
VARIABLE_DECIMAL_IN_AVRO = pa.struct({"scale": pa.int32(), "value": pa.binary()})
MEANINGS = {f"{_DEBEZIUM}ZonedTimestamp": "timestamp"}
"""These are texts in the data; see `text_types`."""
