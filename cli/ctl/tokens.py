"""`chronik token`: delegation tokens. They are named by their id, because other users of the machine can see a command line."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from cli.ctl.command import Answer, CommandError, Exit, Session, command
from cli.ctl.exits import reading
from cli.ctl.output import table
from cli.ctl.times import show_time

if TYPE_CHECKING:
    from chronik._kafka.client.connection.client import Client

app = typer.Typer(help="Manage delegation tokens.", rich_markup_mode=None, no_args_is_help=True)

COLUMNS = {"token_id": "ID", "owner": "OWNER", "requester": "REQUESTER", "renewers": "RENEWERS", "expires": "EXPIRES", "end": "RENEWABLE UNTIL"}
TokenId = Annotated[str, typer.Argument(help="Id of the token.", show_default=False)]


@command(app, "create")
def create(
    session: Session,
    owner: Annotated[str | None, typer.Option("--owner", help="The user as whom it logs in. Default: you.")] = None,
    renewers: Annotated[list[str] | None, typer.Option("--renewer", help="Another user who may read, renew and expire it. May be repeated.")] = None,
    lifetime: Annotated[str | None, typer.Option("--lifetime", help="For example 12h. Default: delegation.token.max.lifetime.ms.")] = None,
) -> Answer:
    """Create a token, and show its password."""
    from base64 import b64encode

    from chronik._kafka.client.administration import tokens

    lifetime_ms = _period_ms(lifetime, "--lifetime")
    with session.kafka() as client:
        made = tokens.create(client, owner, renewers or (), lifetime_ms)
    password = b64encode(made.hmac).decode()
    data = {"token_id": made.token_id, "password": password, "owner": made.principal_name, "expiry_ms": made.expiry_timestamp_ms}
    return Answer(data, [f"id        {made.token_id}", f"password  {password}", f"expires   {show_time(made.expiry_timestamp_ms)}"])


@command(app, "list")
def list_tokens(session: Session) -> Answer:
    """List the tokens that you may see, without their passwords."""
    from chronik._kafka.client.administration import tokens

    with session.kafka() as client:
        found = tokens.find(client)
    rows = [
        {
            "token_id": one.token_id,
            "owner": one.principal_name,
            "requester": one.token_requester_principal_name,
            "renewers": [renewer.principal_name for renewer in one.renewers],
            "expiry_ms": one.expiry_timestamp,
            "end_ms": one.max_timestamp,
        }
        for one in found
    ]
    shown = [{**row, "expires": show_time(one.expiry_timestamp), "end": show_time(one.max_timestamp)} for row, one in zip(rows, found, strict=True)]
    return Answer(rows, table(shown, COLUMNS) if rows else ["no tokens"])


@command(app, "renew")
def renew(
    session: Session,
    token_id: TokenId,
    period: Annotated[str | None, typer.Option("--period", help="From now on, for example 1h. Default: delegation.token.expiry.time.ms.")] = None,
) -> Answer:
    """Prolong a token."""
    from chronik._kafka.client.administration import tokens

    period_ms = _period_ms(period, "--period")
    with session.kafka() as client:
        expiry_ms = tokens.renew(client, _hmac_of(client, token_id), period_ms)
    return Answer({"token_id": token_id, "expiry_ms": expiry_ms}, [f"token {token_id} expires {show_time(expiry_ms)}"])


@command(app, "expire")
def expire(session: Session, token_id: TokenId) -> Answer:
    """End a token now."""
    from chronik._kafka.client.administration import tokens

    with session.kafka() as client:
        tokens.expire(client, _hmac_of(client, token_id))
    return Answer({"token_id": token_id}, [f"token {token_id} has expired"])


def _hmac_of(client: Client, token_id: str) -> bytes:
    from chronik._kafka.client.administration import tokens

    for one in tokens.find(client):
        if one.token_id == token_id:
            return one.hmac
    raise CommandError(Exit.NOT_FOUND, "there is no such token, or it has expired; `chronik token list` shows yours")


def _period_ms(text: str | None, flag: str) -> int:
    from chronik._values.duration import read_duration_ms

    if text is None:
        return -1
    with reading(flag):
        period_ms = read_duration_ms(text)
        if period_ms <= 0:
            raise ValueError("must be more than 0")
    return min(period_ms, 2**63 - 1)
