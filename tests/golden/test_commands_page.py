"""The reference of the commands matches their help texts. `make generate` rewrites the page below its marker."""

import inspect
import re
from pathlib import Path

import pytest
import typer

from chronik._topics.arguments import parse
from cli.app import app as server
from cli.ctl.app import app as ctl
from cli.ctl.command import BOTH, REGISTRY

pytestmark = pytest.mark.area("jobs", "commands")

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "commands.md"
MARKER = "<!-- The rest is written by `make generate`. -->\n"
EXPLAINED_ONCE = ("--watch", "--yes")
COMMON_HELP = {flag.annotation.__metadata__[0].help for flag in (*BOTH, *REGISTRY)}


def commands(command, name):
    if not hasattr(command, "commands"):
        yield name, command
    for word, inner in sorted(getattr(command, "commands", {}).items()):
        if not inner.hidden:
            yield from commands(inner, f"{name} {word}")


def markdown(text):
    """A help text on one line, with Markdown's special characters escaped outside of code."""
    return re.sub(r"(`[^`]*`)|[*<\\]|__", lambda found: found[1] or "".join(f"\\{one}" for one in found[0]), " ".join(text.split()))


def paragraph(text):
    """In a help text, a backspace marks a paragraph whose lines must be kept."""
    return f"```text{text[1:]}\n```" if text.startswith("\b") else markdown(text)


def spelling(parameter):
    if parameter.param_type_name == "argument":
        name = (parameter.metavar or parameter.name).upper().strip("[].") + ("..." if parameter.nargs == -1 else "")
        return name if parameter.required else f"[{name}]"
    return "/".join(parameter.opts + parameter.secondary_opts) + ("" if parameter.is_flag else "=…")


def item(parameter):
    text = markdown(parameter.help or "")
    if not parameter.required and "Default" not in text and parameter.default is not False and parameter.default not in (None, "", [], ()):
        text += f" Default: `{parameter.default}`."
    return f"- `{spelling(parameter)}`: {text}"


def section(name, command, first_with):
    """`first_with` maps each list of parameters to the first command that has it, so that long lists stand once."""
    own = [one for one in command.params if not one.hidden and one.help not in COMMON_HELP]
    usage = [spelling(one) for one in own if one.required or one.param_type_name == "argument"]
    usage += [f"[{one.opts[0]}]" for one in own if one.opts[0] in EXPLAINED_ONCE]
    items = tuple(item(one) for one in own if one.opts[0] not in EXPLAINED_ONCE)
    repeated = max((one for one in first_with if set(one) <= set(items)), key=len, default=())
    if len(repeated) > 2:
        items = (*(one for one in items if one not in repeated), f"- It takes the parameters listed for `{first_with[repeated]}`.")
    first_with.setdefault(items, name)
    paragraphs = inspect.cleandoc(command.help).split("\n\n")
    return [f"### `{' '.join([name, *usage])}`", *map(paragraph, paragraphs), "\n".join(items)]


def argparse_sections(name, capsys):
    """argparse has no public list of its arguments, so this reads the help."""
    with pytest.raises(SystemExit):
        parse([*name.split(), "--help"])
    _, description, positional, options = capsys.readouterr().out.split("\n\n")
    actions = re.findall(r"^    (\w+)", positional, re.MULTILINE)
    rows = [] if actions else re.findall(r"^  (\S.*?)\s{2,}(.+)", f"{positional}\n{options}", re.MULTILINE)
    yield f"### `{name}`"
    yield markdown(description[0].upper() + description[1:].rstrip(".") + ".")
    yield "\n".join(f"- `{flag}`: {markdown(text)}." for flag, text in rows if "--help" not in flag)
    for action in actions:
        yield from argparse_sections(f"{name} {action}", capsys)


def test_the_page_of_commands_is_up_to_date(pytestconfig, capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "1000")
    monkeypatch.setenv("PYTHON_COLORS", "0")
    blocks = ["## For applications", *argparse_sections("run", capsys), *argparse_sections("outbox", capsys)]
    for title, app in (("For nodes on this machine", server), ("For a running cluster", ctl)):
        first_with = {}
        blocks.append(f"## {title}")
        for name, command in commands(typer.main.get_command(app), ""):
            blocks += section(name.strip(), command, first_with)
    text = PAGE.read_text().partition(MARKER)[0] + MARKER + "".join(f"\n{block}\n" for block in blocks if block)
    if pytestconfig.getoption("--rewrite-golden", default=False):
        PAGE.write_text(text)
    assert PAGE.read_text() == text, "run `make generate`"
