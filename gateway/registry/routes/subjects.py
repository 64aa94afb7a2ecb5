"""/subjects and /compatibility."""

from typing import Annotated, Any

import msgspec
from fastapi import APIRouter, Query, Response

from chronik._kafka.security.acls import Operation
from gateway.registry import deletion, restoring
from gateway.registry.errors import Code, RegistryError, invalid_schema
from gateway.registry.formats.api import check_depth
from gateway.registry.routes.arguments import Body, DeletedOnly, Page, Prefix, Subject, User, Version, requested_schema, shown, text_of
from gateway.registry.schema import LATEST

routes = APIRouter()
Repeated = Annotated[list[str], Query(default_factory=list)]


@routes.get("/subjects")
def list_subjects(user: User, page: Page, prefix: Prefix = "", deleted: bool = False, deleted_only: DeletedOnly = False) -> Any:
    versions = user.all(prefix, deleted or deleted_only)
    names = {one.subject for one in versions}
    if deleted_only:
        names -= {one.subject for one in versions if not one.deleted}
    return sorted(names)[page]


@routes.post("/subjects/{subject}")
def look_up(user: User, name: Subject, body: Body, normalize: bool = False, deleted: bool = False, format: str = "") -> Any:
    schema = requested_schema(user, Operation.DESCRIBE, name, body)
    with user.store.reading() as state:
        state.versions(name, deleted)
        found = user.candidate(state, schema, normalize).lookup(deleted)
    if found is None:
        raise RegistryError(Code.NO_SCHEMA, f"Schema not found in subject '{name}'")
    return shown(user, found, format)


@routes.delete("/subjects/{subject}")
def delete_subject(user: User, name: Subject, permanent: bool = False) -> Any:
    user.check(Operation.DELETE, name)
    return user.write(lambda state: deletion.delete_subject(state, name, permanent))


@routes.post("/subjects/{subject}/restore")
def restore_subject(user: User, name: Subject, body: Body, dry_run: Annotated[bool, Query(alias="dryRun")] = False) -> Any:
    """For `chronik backup restore --subject`. Like an import it chooses ids, so it needs the right to the whole registry."""
    user.check(Operation.ALTER_CONFIGS, None)
    check_depth(body)
    try:
        saved = msgspec.convert(body, restoring.SavedSubject)
    except msgspec.ValidationError as error:
        raise invalid_schema(f'{error}; send {{"versions": [...]}}') from None
    if not all(one.subject and one.id >= 0 and one.version > 0 for one in saved.versions):
        raise invalid_schema("each version needs its subject, its number and its id")
    for subject in sorted({name, *(one.subject for one in saved.versions)}):
        user.check(Operation.WRITE, subject)
    if not dry_run:
        return user.write(lambda state: restoring.restore(state, name, saved))
    with user.store.reading() as state:
        return restoring.restore(state, name, saved)[1]


@routes.get("/subjects/{subject}/metadata")
def latest_with_metadata(user: User, name: Subject, key: Repeated, value: Repeated, deleted: bool = False, format: str = "") -> Any:
    wanted = dict(zip(key, value, strict=False))
    for schema in reversed(user.versions(name, deleted)):
        properties = (schema.metadata or {}).get("properties")
        if isinstance(properties, dict) and wanted.items() <= properties.items():
            return shown(user, schema, format)
    raise RegistryError(Code.NO_SCHEMA, f"Schema with this metadata not found in subject '{name}'")


@routes.get("/subjects/{subject}/versions")
def list_versions(user: User, name: Subject, page: Page, deleted: bool = False, deleted_only: DeletedOnly = False) -> Any:
    return [one.version for one in user.versions(name, deleted or deleted_only) if one.deleted or not deleted_only][page]


@routes.post("/subjects/{subject}/versions")
def register(user: User, name: Subject, body: Body, normalize: bool = False, format: str = "") -> Any:
    schema = requested_schema(user, Operation.WRITE, name, body)
    return shown(user, user.register(schema, normalize), format)


@routes.get("/subjects/{subject}/versions/{version}")
def get_version(user: User, name: Subject, number: Version, deleted: bool = False, format: str = "") -> Any:
    return shown(user, user.version(name, number, deleted), format)


@routes.get("/subjects/{subject}/versions/{version}/schema")
def get_text(user: User, name: Subject, number: Version, deleted: bool = False, format: str = "") -> Response:
    return text_of(user, user.version(name, number, deleted), format)


@routes.get("/subjects/{subject}/versions/{version}/referencedby")
def referenced_by(user: User, name: Subject, number: Version, page: Page) -> Any:
    schema = user.version(name, number, deleted=number != LATEST)
    with user.store.reading() as state:
        return sorted({one.id for one in state.referring_to(schema) if not one.deleted})[page]


@routes.delete("/subjects/{subject}/versions/{version}")
def delete_version(user: User, name: Subject, number: Version, permanent: bool = False) -> Any:
    user.check(Operation.DELETE, name)
    return user.write(lambda state: deletion.delete_version(state, name, number, permanent))


@routes.post("/compatibility/subjects/{subject}/versions")
def check_subject(user: User, name: Subject, body: Body, normalize: bool = False, verbose: bool = False) -> Any:
    schema = requested_schema(user, Operation.DESCRIBE, name, body)
    with user.store.reading() as state:
        return _verdict(user.candidate(state, schema, normalize).problems(), verbose)


@routes.post("/compatibility/subjects/{subject}/versions/{version}")
def check_version(user: User, name: Subject, number: Version, body: Body, normalize: bool = False, verbose: bool = False) -> Any:
    schema = requested_schema(user, Operation.DESCRIBE, name, body)
    with user.store.reading() as state:
        against = state.all([name])[-1:] if number == LATEST else [state.version(name, number)]
        return _verdict(user.candidate(state, schema, normalize).problems(against), verbose)


def _verdict(problems: list[str], verbose: bool) -> dict[str, Any]:
    return {"is_compatible": not problems, **({"messages": problems} if verbose else {})}
