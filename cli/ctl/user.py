"""`chronik user`: who may log in to the cluster.

Uses the admin API, so the first user can be made, and a lost password replaced, on the machine of any node without a login.
"""

from __future__ import annotations

from typing import Annotated, Any

import typer

from cli.ctl.command import ADMIN_CHANGE, Answer, Session, command, usage
from cli.ctl.exits import reading, warn
from cli.ctl.output import table

app = typer.Typer(help="Manage the users that can log in.", rich_markup_mode=None, no_args_is_help=True)

Name = Annotated[str, typer.Argument(help="Name of the user.", show_default=False)]
FILE_BYTES_MAX = 64 << 20
USERS = {"name": "NAME", "mechanisms": "CAN LOG IN WITH"}


@command(app, "list", ADMIN_CHANGE)
def list_users(session: Session) -> Answer:
    """List all users."""
    rows = session.admin().get("/admin/users")
    shown = [{**row, "mechanisms": ", ".join([*row["mechanisms"], "PLAIN"])} for row in rows]
    return Answer(rows, table(shown, USERS) if rows else ["no users; `chronik user create NAME` makes one"])


@command(app, "create", ADMIN_CHANGE)
def create(session: Session, name: Name) -> Answer:
    """Create a user.

    Asks for the password, or reads it from the standard input.
    """
    return Answer(_send(session, name, replace=False), [f"created user {name}"])


@command(app, "import", ADMIN_CHANGE)
def import_users(session: Session, file: Annotated[str, typer.Argument(help="Has one NAME=PASSWORD on each line.", show_default=False)]) -> Answer:
    """Create the users of a file. Users that exist keep their passwords."""
    passwords = _read_passwords(file)
    kept = sorted(passwords.keys() & {row["name"] for row in session.admin().get("/admin/users")})
    created = sorted(passwords.keys() - kept)
    for name in created:
        _send(session, name, replace=False, password=passwords[name])
    lines = [f"created user {name}" for name in created] + [f"user {name} exists, and keeps its password" for name in kept]
    return Answer({"created": created, "kept": kept}, lines)


def _read_passwords(file: str) -> dict[str, str]:
    """All that follows the first "=" is the password, including spaces."""
    from chronik._values.path import read_path
    from chronik._values.text import bare, read_text_file

    with reading("the file of users"):
        lines = read_text_file(read_path(file), FILE_BYTES_MAX).split("\n")
    passwords: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        if bare(line) and not line.lstrip().startswith("#"):
            name, _, password = line.partition("=")
            if not (name and password) or name != name.strip() or name in passwords:
                raise usage(f"line {number} of {file} must be NAME=PASSWORD, with a new name and no spaces around it")
            if name != bare(name) or name.startswith(("export ", '"')):
                warn(f"line {number} of {file}: the name of this user is {name!r}, with all that is before the =")
            if password != bare(password):
                warn(f"line {number} of {file}: the quotes or blanks around the password are part of it")
            if " #" in password.replace("\t", " "):
                warn(f"line {number} of {file}: the # and all after it are part of the password; put a comment on a line of its own")
            passwords[name] = password
    if not passwords:
        raise usage(f"{file} has no users; write one NAME=PASSWORD on each line")
    return passwords


@command(app, "set-password", ADMIN_CHANGE)
def set_password(session: Session, name: Name) -> Answer:
    """Give a user a new password.

    Asks for the password, or reads it from the standard input. Connections that are open stay open.
    """
    return Answer(_send(session, name, replace=True), [f"user {name} has a new password"])


@command(app, "delete", ADMIN_CHANGE)
def delete(session: Session, name: Name, yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask for confirmation.")] = False) -> Answer:
    """Delete a user, and close its connections."""
    session.confirm(f"Delete user {name}? Its connections are closed.", yes)
    return Answer(session.admin().post("/admin/users/delete", {"name": name}), [f"deleted user {name}"])


def _send(session: Session, name: str, replace: bool, password: str = "") -> Any:
    """Send the keys that are made from the password. The password itself stays here."""
    import secrets
    from base64 import b64encode

    from chronik._kafka.security.credentials import HASHES, SALT_BYTES, new_credential
    from cli.ctl.access import new_password

    password = password or new_password(name)
    credentials = []
    for mechanism in HASHES:
        made = new_credential(mechanism, password, secrets.token_bytes(SALT_BYTES))
        keys = {"salt": made.salt, "stored_key": made.stored_key, "server_key": made.server_key}
        encoded = {field: b64encode(key).decode() for field, key in keys.items()}
        credentials.append({"mechanism": mechanism, "iterations": made.iterations, **encoded})
    return session.admin().post("/admin/users", {"name": name, "credentials": credentials, "replace": replace})
