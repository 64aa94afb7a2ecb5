"""`chronik produce` and `chronik consume`."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing, nullcontext
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, BinaryIO

import typer

from chronik._base.terminal import escapes_of
from cli.ctl import complete
from cli.ctl.command import RECORDS, Answer, Session, command, pairs, usage
from cli.ctl.exits import reading, warn
from cli.ctl.output import counted, yaml_lines

if TYPE_CHECKING:
    from chronik._kafka.client.connection.client import Client
    from chronik._kafka.client.consuming.reader import Found, Reader
    from cli.ctl.records import Line, LineParser
    from cli.ctl.schema_records import Decoder

Topic = Annotated[str, typer.Argument(help="Name of the topic.", show_default=False, autocompletion=complete.topics)]
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")


def add_to(app: typer.Typer) -> None:
    """Add both commands, to the top level or to `topic`."""
    command(app, "produce", RECORDS)(produce)
    command(app, "consume", RECORDS)(consume)


def produce(
    session: Session,
    topic: Topic,
    files: Annotated[list[Path] | None, typer.Argument(help="Files to read instead of standard input.", show_default=False)] = None,
    key: Annotated[str | None, typer.Option("--key", "-k", help="Key of every record.")] = None,
    key_separator: Annotated[str | None, typer.Option("--key-separator", help="Each line begins with its key and this text.")] = None,
    header: Annotated[list[str] | None, typer.Option("--header", "-H", help="A header of every record, as name=value; may be repeated.")] = None,
    partition: Annotated[
        int | None, typer.Option("--partition", "-p", help="Write to this partition. Default: by key, as Java clients do.", min=0)
    ] = None,
    read_json: Annotated[bool, typer.Option("--json", help="Each line is a record as `consume --format json` prints it.")] = False,
    whole: Annotated[bool, typer.Option("--whole", help="Each file, or the whole standard input, is one record.")] = False,
    by_key: Annotated[bool, typer.Option("--by-key", help="With --json: place records by key, not in the partition that they name.")] = False,
    partitioner: Annotated[
        str | None, typer.Option("--partitioner", help="Place records by key: murmur2 as Java clients do, or crc32 as librdkafka does.")
    ] = None,
    raw: Annotated[bool, typer.Option("--raw", help="Keep a CR at the end of a line, a byte order mark, and UTF-16.")] = False,
    compression: Annotated[str, typer.Option("--compression", "-z", help="none, gzip, snappy, lz4 or zstd.")] = "none",
    value_schema: Annotated[
        str | None, typer.Option("--value-schema", help="Encode values, given as JSON: latest (of TOPIC-value), an id, or SUBJECT[:VERSION].")
    ] = None,
    key_schema: Annotated[str | None, typer.Option("--key-schema", help="The same for keys; latest is that of TOPIC-key.")] = None,
    value_message: Annotated[str | None, typer.Option("--value-message", help="Protobuf message of values. Default: the schema's first.")] = None,
    key_message: Annotated[str | None, typer.Option("--key-message", help="The same for keys.")] = None,
) -> Answer:
    """Write one record for each line.

    Returns when all records are acknowledged by the in-sync replicas.
    """
    if compression not in CODECS:
        raise usage(f"--compression is '{compression}', but must be one of {', '.join(CODECS)}")
    from chronik._jobs.client.expiry import ExpiryGuard
    from chronik._kafka.client.producing.producer import Producer
    from cli.ctl.old_lines import RESTAMPING, OldLines
    from cli.ctl.records import LineParser

    warn_once = cache(warn)
    if key_separator is not None and (read_json or key is not None):
        warn_once("--key-separator has no effect with --json" if read_json else "--key has no effect with --key-separator")
    assignments = [item if "=" in item else item.replace(":", "=", 1) for item in header or ()]  # rpk has name:value
    headers = [pair for item in assignments for pair in pairs([item], "--header").items()]  # a name may be repeated
    parser = LineParser(0, key, headers, key_separator, read_json, warn_once)
    if "" in (key_schema, value_schema) or (key_message and not key_schema) or (value_message and not value_schema):
        raise usage("a schema is missing; give --value-schema or --key-schema as latest, an id, or SUBJECT[:VERSION]")
    if key_schema or value_schema:
        from cli.ctl.schema_records import Encoder

        schemas, messages = {"key": key_schema, "value": value_schema}, {"key": key_message, "value": value_message}
        parser.encode = Encoder(session.registry(), topic, schemas, messages).encode
    place = _placing(partition, partitioner, read_json and not by_key, warn_once)
    written: dict[int, dict[str, int]] = {}
    total = 0
    with session.kafka() as client, Producer(client, CODECS.index(compression)) as producer:
        found = client.cached_topics([(topic, 0)])[topic]
        found.check_partition(partition or 0)
        count = len(found.partitions)
        old_lines = OldLines(ExpiryGuard(client, topic, count, RESTAMPING), count)
        parsed = _lines(files, parser, whole, raw, old_lines.await_input)
        chunks = (([line.record for line in lines], [place(line, count) for line in lines]) for lines in parsed)
        try:
            for records, numbers in old_lines.checked(chunks) if read_json else chunks:
                if not (total or whole or raw or read_json or value_schema) and records and b"\r" in (records[0].value or b""):
                    warn_once("the first line contains a CR, which is stored; only LF and CRLF end a line")
                delivery = producer.send(topic, records, numbers)
                try:
                    delivery.result()
                finally:
                    for one in delivery.written:
                        total += one.records
                        row = written.setdefault(one.partition, {"partition": one.partition, "records": 0, "first_offset": one.first_offset})
                        row["records"] += one.records
        except BaseException:
            print(f"{counted(total, 'record')} of {topic} acknowledged before the error", file=sys.stderr)
            raise
    places = ", ".join(f"{topic}-{row['partition']} from offset {row['first_offset']}" for row in written.values())
    text = f"{counted(total, 'record')} written to {places if len(written) < 4 else f'{len(written)} partitions of {topic}'}"
    return Answer({"topic": topic, "records": total, "partitions": list(written.values())}, [text if total else "nothing to write"])


def _placing(partition: int | None, partitioner: str | None, keep: bool, warn_once: Callable[[str], None]) -> Callable[[Line, int], int | None]:
    """Chooses a line's partition among so many; None leaves it to the producer. `keep`: the one that the line names."""
    from chronik._kafka.client.producing.partitioner import KEY_HASHES
    from cli.ctl.records import partition_for

    if partitioner is None:
        return partial(partition_for, warn=warn_once) if keep and partition is None else lambda _line, _count: partition
    if partitioner not in KEY_HASHES:
        raise usage(f"--partitioner is '{partitioner}', but must be one of {', '.join(KEY_HASHES)}")
    if partition is not None:
        raise usage("choose one of --partition and --partitioner")
    key_hash = KEY_HASHES[partitioner]
    return lambda line, count: None if line.record.key is None else key_hash(line.record.key) % count


def _lines(files: Iterable[Path] | None, parser: LineParser, whole: bool, raw: bool, await_input: Callable[[BinaryIO], None]) -> Iterator[list[Line]]:
    from chronik._values.lines import read_lines
    from chronik._values.path import read_path

    with reading("file of records"):
        paths = [None if str(one) == "-" and not one.exists() else read_path(str(one)) for one in files or ()]
    for named in filter(None, paths):
        named.stat()  # a mistyped name is reported before anything is written
    for path in paths or [None]:
        parser.begin(str(path or ""))
        with path.open("rb") if path else nullcontext(sys.stdin.buffer) as file, reading(str(path or "standard input")):
            for lines in [[file.read()]] if whole else read_lines(file, raw):
                parser.now_ms = time.time_ns() // 1_000_000
                yield [found for line in lines if (found := parser.parse(line))]
                await_input(file)


def consume(
    session: Session,
    topic: Topic,
    partition: Annotated[list[int] | None, typer.Option("--partition", "-p", help="Only this partition; may be repeated.")] = None,
    from_beginning: Annotated[bool, typer.Option("--from-beginning", help="Start with the first record. This is the default.")] = False,
    from_offset: Annotated[int | None, typer.Option("--from-offset", "-o", help="Start at an offset of each partition.", min=0)] = None,
    from_time: Annotated[str | None, typer.Option("--from-time", help="Start at a time: 2026-12-17T09:30, or 30m (ago).")] = None,
    last: Annotated[int | None, typer.Option("--last", help="Only the newest records of the topic; 0 with --follow: only new ones.", min=0)] = None,
    count: Annotated[int | None, typer.Option("--count", "-n", help="End after this number of records.", min=1)] = None,
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Wait for new records until Ctrl-C.")] = False,
    show: Annotated[str, typer.Option("--show", help="Fields before the value: partition,offset,time,key,headers, or some of them.")] = "",
    group: Annotated[str | None, typer.Option("--group", "-g", help="Join this group: continue at its offsets, and commit what is printed.")] = None,
    decode: Annotated[bool, typer.Option("--decode", help="Print keys and values that name a schema of the registry as JSON.")] = False,
    ids_of: Annotated[
        str | None, typer.Option("--ids-of", help="Add the header chronik.id with each record's id in this topic, so that a copy keeps it.")
    ] = None,
) -> None:
    """Print the committed records of a topic.

    Ends behind the last one, unless --follow is given. Commits no offsets, unless --group is given.
    """
    from cli.ctl.records import FIELDS

    if sum((from_beginning, from_offset is not None, from_time is not None, last is not None)) > 1:
        raise usage("choose one of --from-beginning, --from-offset, --from-time and --last")
    has_own_start = partition or from_offset is not None or from_time is not None or last is not None
    if group is not None and (has_own_start or not group):
        raise usage("--group needs a name, and decides on partitions and offsets; to move the group, use chronik group reset")
    fields = show.lower().replace(",", " ").split()
    unknown = [name for name in fields if name not in FIELDS]
    if unknown:
        raise usage(f"--show does not know '{unknown[0]}'; its fields are {', '.join(FIELDS)}")
    from chronik._kafka.client.consuming.reader import Reader
    from cli.ctl.damage import DamageWarnings

    decoder = None
    if decode:
        from cli.ctl.schema_records import Decoder

        decoder = Decoder(session.registry())
    with session.kafka() as client:
        numbers = sorted(one.partition_index for one in client.topic(topic).partitions)
        wants_all = not follow and group is None and count is None and last is None
        written = _written_ends(client, topic, partition or numbers, numbers) if wants_all else {}
        damage = DamageWarnings(topic)
        reader = Reader(client, topic, partition or numbers, damage.add)
        held = [f"{topic}-{number} from offset {reader.ends[number]}" for number, end in written.items() if reader.ends[number] < end]
        if held:
            warn(f"an open transaction hides the records of {', '.join(held)}; to get them, read again when it has ended")
        offsets = reader.first if from_offset is None else dict.fromkeys(reader.first, from_offset)
        if from_offset is not None and from_offset > (end := max(reader.ends.values())):
            warn(f"--from-offset {from_offset} is beyond the last record; the highest end offset is {end}")
        if from_time is not None:
            from chronik._kafka.client.administration.offsets import offsets_from_time
            from cli.ctl.times import local_now, parse_time

            places = [(topic, number) for number in reader.first]
            offsets = {number: offset for (_, number), offset in offsets_from_time(client, places, parse_time(from_time, local_now())).items()}
        if group is None:
            found = _records(reader, offsets, last, follow)
        else:
            from cli.ctl.group_reading import read_in_group

            found = read_in_group(client, group, topic, None if follow else reader.ends, count, damage.add)
        try:
            with closing(found):
                shown = found if ids_of is None else _identified(found, ids_of)
                _print(shown, session.output_format, fields, count if group is None else None, len(numbers), decoder)
        except KeyboardInterrupt:
            if not follow:
                raise
    damage.check()


def _identified(found: Iterator[list[Found]], topic: str) -> Iterator[list[Found]]:
    from chronik._jobs.record_ids import identified

    for records in found:
        yield [(number, identified(record, topic, number)) for number, record in records]


def _written_ends(client: Client, topic: str, wanted: list[int], existing: list[int]) -> dict[int, int]:
    """With open transactions. Ask before a reader takes its ends, or new records would look like hidden ones."""
    from chronik._kafka.client.administration.offsets import LATEST, list_offsets

    places = {(topic, number): LATEST for number in wanted if number in existing}
    return {number: offset for (_, number), offset in list_offsets(client, places).items()}


def _records(reader: Reader, offsets: dict[int, int], last: int | None, follow: bool) -> Generator[list[Found]]:
    if last is None:
        yield from reader.read(offsets, follow)
        return
    if last:
        yield reader.last(last)
    if follow:
        yield from reader.read(reader.ends, follow)


def _print(
    found: Iterator[list[Found]], output_format: str, fields: list[str], count: int | None, partitions: int, decoder: Decoder | None = None
) -> None:
    """Print records as they arrive: JSON as one line for each, YAML as items of one list."""
    from chronik._formats.exact_json import dumps
    from chronik._formats.json_records import to_json
    from cli.ctl.records import to_line

    out, terminal = sys.stdout.buffer, sys.stdout.isatty()
    for records in found:
        records = records[:count]
        for number, record in records:
            if output_format == "text":
                data = to_line(number, decoder.as_text(number, record) if decoder else record, fields)
            else:
                row: Any = (decoder.as_json if decoder else to_json)(number, record) | {"partition_count": partitions}
                data = (dumps(row) if output_format == "json" else "\n".join(yaml_lines([row]))).encode() + b"\n"
            out.write(data.decode(errors="backslashreplace").translate(escapes_of(output_format)).encode() if terminal else data)
        out.flush()
        if count is not None:
            count -= len(records)
            if not count:
                return
