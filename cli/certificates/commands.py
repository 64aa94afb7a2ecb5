"""The commands and their flags."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated

import typer

DIRECTORY, DAYS = "certificates", 825
_NAMES = "host names and IP addresses, joined by commas: node1,10.0.0.1"

app = typer.Typer(help="Make the certificates of a cluster.", rich_markup_mode=None, no_args_is_help=True)
Directory = Annotated[str, typer.Option("--dir", help="Folder with the certificates of this cluster.")]
Days = Annotated[int, typer.Option("--days", min=1, max=7_300, help="How long a certificate is valid.")]
Renew = Annotated[bool, typer.Option("--renew", help="Replace the file if it exists. The old certificate stays valid.")]


@app.command("create")
def create(
    nodes: Annotated[list[str], typer.Argument(help=f"For each node, its {_NAMES}")], directory: Directory = DIRECTORY, days: Days = DAYS
) -> None:
    """Make the authorities of a new cluster, and a certificate for each node."""
    from cli.certificates import folder

    _run(folder.create, directory, nodes, days)


@app.command("add-node")
def add_node(
    node: Annotated[str, typer.Argument(help=f"Its {_NAMES}")], directory: Directory = DIRECTORY, days: Days = DAYS, renew: Renew = False
) -> None:
    """Make the certificate of a further node, or renew one."""
    from cli.certificates import folder

    _run(folder.add_node, directory, node, days, renew)


@app.command("add-client")
def add_client(
    user: Annotated[str, typer.Argument(help="Its name.")], directory: Directory = DIRECTORY, days: Days = DAYS, renew: Renew = False
) -> None:
    """Make a certificate with which a client logs in."""
    from cli.certificates import folder

    _run(folder.add_client, directory, user, days, renew)


def _run(work: Callable[..., list[str]], directory: str, *arguments: object) -> None:
    from chronik._values.path import read_path
    from cli.exits import Exit, StartError

    try:
        folder = read_path(directory)
    except ValueError as error:
        raise StartError(Exit.USAGE, f"--dir {error}") from None
    try:
        lines = work(folder, *arguments)
    except ValueError as error:
        raise StartError(Exit.USAGE, str(error)) from None
    except OSError as error:
        raise StartError(Exit.USAGE, f"{error.filename or folder}: {error.strerror}; check --dir and its owner") from None
    print("\n".join(lines))
