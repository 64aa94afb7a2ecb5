"""`chronik schema`: subjects and their versions in a schema registry."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from cli.ctl.command import REGISTRY, Answer, Exit, Session, command, usage
from cli.ctl.exits import reading
from cli.ctl.output import counted, table

if TYPE_CHECKING:
    pass

app = typer.Typer(help="Manage the schemas of the schema registry.", rich_markup_mode=None, no_args_is_help=True)

COLUMNS = {"subject": "SUBJECT", "version": "VERSION", "id": "ID", "type": "TYPE"}
SUFFIXES = {".avsc": "AVRO", ".avro": "AVRO", ".proto": "PROTOBUF"}


def _not_empty(subject: str | None) -> str | None:
    """An unset variable of the shell must not stand for the whole registry."""
    if subject == "":
        raise typer.BadParameter("it is empty")
    return subject


Subject = Annotated[str, typer.Argument(help="Name of the subject, usually TOPIC-value or TOPIC-key.", show_default=False, callback=_not_empty)]
SubjectOrAll = Annotated[str | None, typer.Argument(help="Name of a subject. Default: the whole registry.", show_default=False, callback=_not_empty)]
File = Annotated[str, typer.Argument(help="File with the schema; - is the standard input.", show_default=False)]
Type = Annotated[str | None, typer.Option("--type", help="avro, protobuf or json. Default: by the file's name and content.")]
References = Annotated[list[str] | None, typer.Option("--reference", help="An imported schema, as NAME=SUBJECT[:VERSION]; may be repeated.")]
Version = Annotated[int | None, typer.Option("--version", help="This version of the subject.", min=1)]
Id = Annotated[int | None, typer.Option("--id", help="The id of the schema.", min=0)]
Reset = Annotated[bool, typer.Option("--reset", help="Return to the inherited value.")]


@command(app, "list", REGISTRY)
def list_schemas(
    session: Session, subject: SubjectOrAll = None, deleted: Annotated[bool, typer.Option("--deleted", help="Include soft-deleted ones.")] = False
) -> Answer:
    """List the subjects, or the versions of one."""
    registry = session.registry()
    if subject is None:
        found = registry.ask("GET", "schemas", latestOnly=True, deleted=deleted)
    else:
        numbers = registry.ask("GET", "subjects", subject, "versions", deleted=deleted)
        found = [registry.ask("GET", "subjects", subject, "versions", number, deleted=deleted) for number in numbers]
    rows = [{name: one.get(name) for name in COLUMNS} | {"type": one.get("schemaType", "AVRO"), "deleted": bool(one.get("deleted"))} for one in found]
    columns = COLUMNS | {"deleted": "DELETED"} if deleted else COLUMNS
    return Answer(rows, table(rows, columns) if rows else ["no schemas; `chronik schema register SUBJECT FILE` adds one"])


@command(app, "get", REGISTRY)
def get(
    session: Session,
    subject: Annotated[str | None, typer.Argument(help="Name of the subject.", show_default=False)] = None,
    version: Version = None,
    schema_id: Id = None,
) -> Answer:
    """Print a schema, by default a subject's latest."""
    import msgspec

    if subject and schema_id is None:
        schema = session.registry().version(subject, version or -1)
    elif schema_id is not None and not (subject or version):
        schema = session.registry().by_id(schema_id)
    else:
        raise usage("give either a subject, with or without --version, or --id")
    try:
        text = msgspec.json.format(schema.schema)
    except msgspec.DecodeError:
        text = schema.schema
    return Answer(msgspec.to_builtins(schema) | {"schemaType": schema.schema_type}, re.split(r"\r?\n", text.rstrip()))


@command(app, "register", REGISTRY)
def register(
    session: Session,
    subject: Subject,
    file: File,
    schema_type: Type = None,
    reference: References = None,
    normalize: Annotated[bool, typer.Option("--normalize", help="Store and compare the schema in its normal form.")] = False,
    schema_id: Id = None,
    version: Version = None,
) -> Answer:
    """Add a version to a subject.

    Changes nothing if the subject has the schema. --id and --version need the mode IMPORT.
    """
    body = _body(file, schema_type, reference) | {name: value for name, value in (("id", schema_id), ("version", version)) if value is not None}
    registry = session.registry()
    found = registry.ask("POST", "subjects", subject, "versions", body=body, normalize=normalize)
    if "version" not in found:  # other registries return only the id
        found = registry.ask("POST", "subjects", subject, body=body, normalize=normalize)
    return Answer({"subject": subject, "version": found["version"], "id": found["id"]}, [f"{subject}: version {found['version']}, id {found['id']}"])


@command(app, "check", REGISTRY)
def check(session: Session, subject: Subject, file: File, schema_type: Type = None, reference: References = None, version: Version = None) -> Answer:
    """Check that a subject would accept a schema.

    Exits with 1 if it is incompatible.
    """
    body = _body(file, schema_type, reference)
    found = session.registry().ask("POST", "compatibility", "subjects", subject, "versions", version, body=body, verbose=True)
    compatible, problems = found["is_compatible"], found.get("messages", [])
    lines = [f"{'compatible' if compatible else 'incompatible'} with {subject}", *(f"  {one}" for one in problems)]
    return Answer({"compatible": compatible, "problems": problems}, lines, Exit.OK if compatible else Exit.FAILED)


@command(app, "delete", REGISTRY)
def delete(
    session: Session,
    subject: Subject,
    version: Version = None,
    permanent: Annotated[bool, typer.Option("--permanent", help="Remove what is soft-deleted. Its records can no longer be decoded.")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False,
) -> Answer:
    """Delete a subject, or one version."""
    what = f"version {version} of {subject}" if version else f"all versions of {subject}"
    session.confirm(f"Delete {what}? Records can {'no longer' if permanent else 'still'} be decoded.", yes)
    found = session.registry().ask("DELETE", "subjects", subject, *(("versions", version) if version else ()), permanent=permanent)
    versions = [found] if version else found
    text = f"{'permanently deleted' if permanent else 'soft-deleted'} {counted(len(versions), 'version')} of {subject}"
    return Answer({"subject": subject, "versions": versions}, [text])


@command(app, "compatibility", REGISTRY)
def compatibility(
    session: Session,
    subject: SubjectOrAll = None,
    level: Annotated[str | None, typer.Option("--set", help="BACKWARD, FORWARD or FULL, each also with _TRANSITIVE; or NONE.")] = None,
    policy: Annotated[str | None, typer.Option("--policy", help="For JSON Schema: STRICT, or LENIENT to allow new optional properties.")] = None,
    reset: Reset = False,
) -> Answer:
    """Show or set the compatibility level."""
    found = _setting(session, "config", subject, {"compatibility": level, "compatibilityPolicy": policy}, reset)
    return Answer(found, [", ".join(found[name] for name in ("compatibilityLevel", "compatibilityPolicy") if name in found)])


@command(app, "mode", REGISTRY)
def mode(
    session: Session,
    subject: SubjectOrAll = None,
    wanted: Annotated[str | None, typer.Option("--set", help="READWRITE, READONLY, READONLY_OVERRIDE or IMPORT.")] = None,
    force: Annotated[bool, typer.Option("--force", help="Set IMPORT although there are schemas.")] = False,
    reset: Reset = False,
) -> Answer:
    """Show or set the mode."""
    found = _setting(session, "mode", subject, {"mode": wanted}, reset, force)
    return Answer(found, [found["mode"]])


def _setting(session: Session, route: str, subject: str | None, values: dict[str, str | None], reset: bool, force: bool = False) -> Any:
    body = {name: value.upper().replace("-", "_") for name, value in values.items() if value is not None}
    if body and reset:
        raise usage("give either a new value or --reset")
    registry = session.registry()
    if body:
        registry.ask("PUT", route, subject, body=body, force=force)
    elif reset:
        registry.ask("DELETE", route, subject)
    return registry.ask("GET", route, subject, defaultToGlobal=True)


def _body(file: str, schema_type: str | None, references: list[str] | None) -> dict[str, Any]:
    import sys

    from chronik._values.path import read_path
    from chronik._values.text import decode_text, read_text_file
    from gateway.registry.formats.api import SCHEMA_BYTES_MAX

    with reading("the schema"):
        text = decode_text(sys.stdin.buffer.read()) if file == "-" else read_text_file(read_path(file), 2 * SCHEMA_BYTES_MAX)
    schema_type = schema_type or SUFFIXES.get(Path(file).suffix.lower()) or _type_of(text, file)
    return {"schema": text, "schemaType": schema_type.upper(), "references": [_reference(one) for one in references or ()]}


def _type_of(text: str, file: str) -> str:
    try:
        document = json.loads(text)
    except (ValueError, RecursionError) as error:
        if file.lower().endswith(".json") or text.lstrip().startswith(("{", "[")):
            raise usage(f"the schema is not valid JSON: {error}") from None
        return "PROTOBUF"
    if not isinstance(document, dict) or document.get("type") in ("record", "enum", "fixed"):
        return "AVRO"
    if document.get("type") == "object" or document.keys() & {"$schema", "properties"}:
        return "JSON"
    raise usage("the schema may be Avro or JSON Schema; add --type avro or --type json")


def _reference(text: str) -> dict[str, Any]:
    found = re.fullmatch(r"([^=]+)=(.+?)(?::([0-9]{1,10})|:latest)?", text)
    if found is None:
        raise usage(f"--reference '{text}' is not NAME=SUBJECT or NAME=SUBJECT:VERSION")
    return {"name": found[1], "subject": found[2], "version": int(found[3] or -1)}
