"""Fast `--help` of the commands that Typer parses."""

from __future__ import annotations

from collections.abc import Sequence

import typer


def help_text(app: typer.Typer, arguments: Sequence[str], name: str) -> str | None:
    """The help of the command that `arguments` name, None if they are not `COMMAND --help`.

    Typer would parse the flags first, for which it imports pydantic: that takes longer than everything else.
    """
    *words, last = arguments or [""]
    if last != "--help":
        return None
    found = typer.main.get_command(app)
    context = typer.Context(found, info_name=name, **found.context_settings)
    for word in words:
        inner = getattr(found, "commands", {}).get(word)
        if inner is None:
            return None
        found, context = inner, typer.Context(inner, info_name=word, parent=context)
    return found.get_help(context)
