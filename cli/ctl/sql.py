"""`chronik sql`: queries over topics."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Annotated

import typer

from cli.ctl.command import RECORDS, Answer, Session, command, pairs
from cli.ctl.exits import CommandError, Exit, reading, usage

if TYPE_CHECKING:
    from chronik._sql.engine import Engine
    from chronik._sql.kafka_source import KafkaSource
    from chronik._sql.window import Window

FORMATS = ("text", "csv", "json")
_FormatFlag = Annotated[str, typer.Option("--format", envvar="CHRONIKCTL_FORMAT", help="Output format: text, csv, or json with one object a line.")]
TYPE_HELP = "The type of a field, such as 'amount=decimal(18,2)' or created=timestamptz; may be repeated."
_CSV_HELP = (
    "With --into: what a CSV file does not say. "
    "The names are decimal, text, missing, null, encoding, delimiter, quote, escape, short_rows, skip, footer and names."
)
_FLAGS = tuple(one.replace(annotation=_FormatFlag) if one.name == "output_format" else one for one in RECORDS)


def add_to(app: typer.Typer) -> None:
    """Add the command to the top level."""
    command(app, "sql", _FLAGS, FORMATS)(sql)


def sql(
    session: Session,
    query: Annotated[str | None, typer.Argument(help="Statements in DuckDB's SQL. Default: the standard input, or a prompt.")] = None,
    since: Annotated[str | None, typer.Option("--since", help="Only records from a time on: 2026-12-17T09:30, or 30m (ago).")] = None,
    last: Annotated[int | None, typer.Option("--last", help="Only the newest records of each topic.", min=0)] = None,
    sample: Annotated[str, typer.Option("--sample", help="Records that determine the columns of JSON without a schema, or all.")] = "4000",
    types: Annotated[list[str] | None, typer.Option("--type", metavar="FIELD=TYPE", help=TYPE_HELP)] = None,
    into: Annotated[str | None, typer.Option("--into", metavar="TOPIC", help="Write the rows of the last statement to this topic.")] = None,
    key: Annotated[list[str] | None, typer.Option("--key", metavar="COLUMN", help="With --into: the column of the key; may be repeated.")] = None,
    csv: Annotated[list[str] | None, typer.Option("--csv", metavar="NAME=VALUE", help=_CSV_HELP)] = None,
    print_settings: Annotated[bool, typer.Option("--print-settings", hidden=True)] = False,
) -> Answer | None:
    """Query topics as tables.

    Reads the committed records up to the ends at the start, and commits nothing. Exits with 1 if records do not fit the columns, unless the query
    uses _error or _raw.
    """
    if print_settings:
        return _settings(session)
    if into is None and (key or csv):
        raise usage(f"{'--key' if key else '--csv'} needs --into")
    from chronik import _extras

    missing = _extras.missing("sql", "SQL")
    if missing is not None:
        raise CommandError(Exit.FAILED, missing)
    from chronik._sql.connecting import PATIENCE_TIMEOUTS
    from chronik._sql.engine import Engine
    from chronik._sql.kafka_source import KafkaSource
    from cli.ctl.advice import ADVICE
    from cli.ctl.sql_prompt import prompt
    from cli.ctl.sql_running import run_statements

    window = _window(since, last, sample, types)
    cluster = session.cluster()
    with cluster.client() as client:
        source = KafkaSource(client, session.registry_for_queries(), ADVICE)
        engine = Engine(source, window, _memory_settings(), patience_s=PATIENCE_TIMEOUTS * session.timeout_s)
        try:
            if into is not None:
                return _into(session, engine, source, query, into, key or [], csv or [])
            if query is None and sys.stdin.isatty():
                prompt(engine, session.output_format, lambda: _window(since, last, sample, types))
                return None
            code = run_statements(engine, _standard_input() if query in (None, "-") else query or "", session.output_format)
        finally:
            engine.connection.close()
    raise typer.Exit(code)


def _into(session: Session, engine: Engine, source: KafkaSource, query: str | None, topic: str, key: list[str], csv: list[str]) -> Answer:
    from chronik._sql.connecting import PATIENCE_TIMEOUTS
    from cli.ctl.sql_into import run_into

    if session.output_format == "csv" or (query is None and sys.stdin.isatty()):
        raise usage("--into needs a query, such as \"from 'orders.csv'\", and prints no CSV")
    options = pairs(csv, "--csv")
    for name in options.keys() & {"text", "null", "missing"}:  # these may be repeated
        options[name] = ",".join(value for one in csv for value in pairs([one], "--csv").values() if one.startswith(name))
    text = _standard_input() if query in (None, "-") else query or ""
    return run_into(engine, source, PATIENCE_TIMEOUTS * session.timeout_s, text, topic, key, options)


def _window(since: str | None, last: int | None, sample: str, types: list[str] | None) -> Window:
    from chronik._sql.window import Window
    from cli.ctl.times import local_now, parse_time

    is_number = sample.isascii() and sample.isdigit() and len(sample) < 19 and int(sample) > 0
    if not is_number and sample.lower() != "all":
        raise usage(f"--sample is '{sample}', but must be a number of records from 1, or all")
    since_ms = None if since is None else parse_time(since, local_now())
    return Window(since_ms, last, int(sample) if is_number else None, types=pairs(types, "--type"))


def _standard_input() -> str:
    from chronik._values.lines import read_lines

    with reading("the standard input"):
        return b"\n".join(line for lines in read_lines(sys.stdin.buffer) for line in lines).decode()


def _settings(session: Session) -> Answer:
    """The settings after the context, with the secrets of --command-config. Programs written against 0.4.0 may ask for them."""
    import msgspec

    from chronik._kafka.client.settings.cluster import ClusterSettings
    from chronik._kafka.security.key_stores import with_lines

    settings = session.settings()
    settings.pop("client_file", None)
    cluster = ClusterSettings.of(session.settings())
    file = cluster.file
    if file is None:
        return Answer(settings, ())
    login = msgspec.to_builtins(cluster.login()) if file.mechanism and not cluster.user else None
    tls = {
        "check_host": file.check_host,
        "key_password": file.key_password,
        "trust_pem": with_lines(file.trust_pem),
        "key_pem": with_lines(file.key_pem),
    }
    return Answer({**settings, "login": login, "tls": tls if file.tls and not cluster.tls_ca else None}, ())


def _memory_settings() -> dict[str, str]:
    """DuckDB takes four fifths of a container's memory, even if a node runs there. With less, it uses the temporary directory sooner."""
    from broker.io.spare import PORTION_BYTES_MIN, this_memory
    from cli.local_node import read_note

    memory = this_memory()
    is_shared = memory.is_limited and bool(read_note())
    return {"memory_limit": f"{max(memory.spare_bytes() // 2, PORTION_BYTES_MIN)}B"} if is_shared else {}
