"""`kafka-console-producer` and `kafka-console-consumer`."""

from __future__ import annotations

import os
import sys
import time
from argparse import Namespace
from collections.abc import Iterator, Mapping

from chronik._kafka.client.administration.offsets import EARLIEST, LATEST, list_offsets
from chronik._kafka.client.connection.client import Client
from chronik._kafka.client.consuming.fetcher import Fetcher
from chronik._kafka.client.consuming.reader import Found
from chronik._kafka.client.errors import check
from chronik._kafka.client.producing.producer import Producer
from chronik._kafka.committed import committed_records
from chronik._kafka.errors import ErrorCode
from chronik._kafka.records.reader import Record
from cli.standins.options import Options, connect, pairs

_READER = {"parse.key": "false", "key.separator": "\t", "null.marker": ""}
_FORMATTER = {"print.key": "false", "print.value": "true", "print.partition": "false", "print.offset": "false", "key.separator": "\t"}


def _properties(given: Namespace, defaults: Mapping[str, str]) -> dict[str, str]:
    found = pairs(given.property, "--property")
    if unknown := sorted(found.keys() - defaults.keys()):
        raise ValueError(f"this stand-in does not support the property {', '.join(unknown)}; it has {', '.join(defaults)}")
    return {**defaults, **found}


def _is_on(properties: Mapping[str, str], name: str) -> bool:
    return properties[name].strip().lower() == "true"


def _partitions(client: Client, topic: str) -> list[int]:
    """Creates the topic if the cluster does that for clients."""

    def attempt() -> list[int]:
        found = client.metadata([topic], create=True).topics[0]
        if found.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION:  # also the answer while it is being created
            check(ErrorCode.LEADER_NOT_AVAILABLE, f"topic {topic}", "there is no such topic; create it with kafka-topics")
        check(found.error_code, f"topic {topic}")
        return [one.partition_index for one in found.partitions]

    return client.retry(attempt)


def produce(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client("--producer.config")
    options.add_argument("--topic", required=True)
    options.add_argument("--property", "--reader-property", action="append", default=[], metavar="NAME=VALUE", help=", ".join(_READER))
    options.add_argument("--request-required-acks", help="each record is acknowledged by a majority in any case")
    options.switches("--sync")
    given = options.read(arguments)
    properties = _properties(given, _READER)
    with connect(given) as client, Producer(client) as producer:
        _partitions(client, given.topic)
        for lines in _lines():
            records: list[Record] = []
            try:
                records.extend(_record(line, properties) for line in lines)
            finally:  # the lines before a bad one are written, as in Kafka
                producer.write(given.topic, records)


def _lines() -> Iterator[list[bytes]]:
    """The whole lines that have arrived, so that a typed one is sent at once."""
    rest = b""
    while data := os.read(sys.stdin.fileno(), 1 << 20):
        *lines, rest = (rest + data).split(b"\n")
        yield lines
    if rest:
        yield [rest]


def _record(line: bytes, properties: Mapping[str, str]) -> Record:
    parts = [line.removesuffix(b"\r")]
    if _is_on(properties, "parse.key"):
        parts = parts[0].split(properties["key.separator"].encode(), 1)
        if len(parts) < 2:
            raise ValueError(f"a line has no key separator {properties['key.separator']!r}; the lines before it are written")
    *key, value = (None if part and part == properties["null.marker"].encode() else part for part in parts)
    return Record(0, time.time_ns() // 1_000_000, key[0] if key else None, value)


def consume(name: str, arguments: list[str]) -> None:
    options = Options(name).for_client("--consumer.config")
    options.add_argument("--topic", required=True)
    options.add_argument("--property", "--formatter-property", action="append", default=[], metavar="NAME=VALUE", help=", ".join(_FORMATTER))
    options.add_argument("--partition", type=int)
    options.add_argument("--max-messages", type=int, default=-1)
    options.add_argument("--timeout-ms", type=int, default=-1, help="end after this time without a record")
    options.add_argument("--isolation-level", choices=["read_committed"])
    options.switches("--from-beginning")
    given = options.read(arguments)
    properties, count = _properties(given, _FORMATTER), 0
    with connect(given) as client:
        records = _records(client, given)
        try:
            while count != given.max_messages and (found := next(records, None)):
                sys.stdout.buffer.write(_line(found, properties))
                sys.stdout.buffer.flush()
                count += 1
        finally:
            print(f"Processed a total of {count} messages", file=sys.stderr)


def _records(client: Client, given: Namespace) -> Iterator[Found]:
    places = [(given.topic, number) for number in _partitions(client, given.topic) if given.partition in (None, number)]
    if not places:
        raise ValueError(f"topic {given.topic} has no partition {given.partition}")
    offsets = list_offsets(client, dict.fromkeys(places, EARLIEST if given.from_beginning else LATEST))
    fetcher, last = Fetcher(client), time.monotonic()
    while True:
        for place, found in fetcher.fetch(offsets):
            if found.error_code == ErrorCode.OFFSET_OUT_OF_RANGE:
                offsets[place] = fetcher.nearest(place, offsets[place])
                continue
            offsets[place], records = committed_records(found, offsets[place])
            for record in records:
                yield place[1], record
                last = time.monotonic()
        if 0 <= given.timeout_ms < (time.monotonic() - last) * 1000:
            return


def _line(found: Found, properties: Mapping[str, str]) -> bytes:
    partition, record = found
    fields = {"partition": b"Partition:%d" % partition, "offset": b"Offset:%d" % record.offset, "key": record.key, "value": record.value}
    shown = (b"null" if value is None else value for name, value in fields.items() if _is_on(properties, f"print.{name}"))
    return properties["key.separator"].encode().join(shown) + b"\n"
