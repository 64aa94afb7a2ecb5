"""Entry point of `chronik`: finds the command among the arguments, and runs the program that has it, in this process.

It imports only that program. `run` and `outbox` import a user's modules, so the broker's packages must not become importable for them.
"""

from __future__ import annotations

import os
import sys

import chronik
from chronik._command import catalog

USAGE = 2
HELP_FLAGS = ("--help", "-h")
COMPLETION_FLAGS = ("--install-completion", "--show-completion")
OWN_FLAGS = (*HELP_FLAGS, *COMPLETION_FLAGS, "--version")
COMPLETION_VARIABLE = "_CHRONIK_COMPLETE"


def main() -> None:
    """Run the command of this process."""
    flags, words = _split_leading_flags(_with_long_help(_with_help_flag(sys.argv[1:])))
    command = words[0] if words else ""
    if command in COMPLETION_FLAGS or COMPLETION_VARIABLE in os.environ:
        _run_ctl(words, merged=True)
    elif command in HELP_FLAGS:
        _print(catalog.help_text())
    elif command == "--version":
        _print(chronik.__version__)
    elif command in catalog.APPLICATION_COMMANDS:
        _run_application([*words, *flags])
    elif command in catalog.SERVER_COMMANDS:
        _run_server([*words, *flags])  # it would take a leading flag for one of `start`
    elif command == "config":
        _run_config(flags, words[1:])
    elif command in catalog.COMMANDS:
        _run_ctl([*flags, *words])
    else:
        print(_refusal(command, flags), file=sys.stderr)
        sys.exit(USAGE)


def _with_help_flag(arguments: list[str]) -> list[str]:
    """Turn `help topic create` into `topic create --help`."""
    if arguments[:1] != ["help"]:
        return arguments
    return [*(word for word in arguments if word != "help"), "--help"]


def _with_long_help(arguments: list[str]) -> list[str]:
    """The server knows no `-h`. After another flag, it may be a value."""
    flags = [word for word in arguments if word.startswith("-")]
    if flags == ["-h"]:
        return ["--help" if word == "-h" else word for word in arguments]
    return arguments


def _split_leading_flags(arguments: list[str]) -> tuple[list[str], list[str]]:
    """Return the flags before the command, and the rest. Each has a value, which may look like a command, as in `--context dev lag`."""
    end = 0
    while end < len(arguments) and arguments[end].startswith("-") and arguments[end] not in OWN_FLAGS:
        end += 1 if "=" in arguments[end] else 2
    return arguments[:end], arguments[end:]


def _run_config(flags: list[str], following: list[str]) -> None:
    """Both the server and `kraft-ctl` have this group, so the next word decides."""
    more_flags, words = _split_leading_flags(following)
    action = words[0] if words else ""
    if action in catalog.SERVER_CONFIG_ACTIONS:
        _run_server(["config", *words, *flags, *more_flags])
    else:
        _run_ctl([*flags, "config", *following], merged=action not in catalog.CTL_CONFIG_ACTIONS)


def _run_application(arguments: list[str]) -> None:
    """A parent stays small, because it does not get as far as the import of the workers."""
    from chronik._topics.arguments import parse
    from chronik._topics.processes.parent import maybe_supervise

    maybe_supervise(parse(arguments), arguments)
    from chronik._topics.command import main as run

    sys.argv[1:] = arguments
    run()


def _run_server(arguments: list[str]) -> None:
    from chronik.__main__ import main as run

    sys.argv[1:] = arguments
    run()


def _run_ctl(arguments: list[str], *, merged: bool = False) -> None:
    """`merged`: its help and completion also list the commands of the other programs."""
    from chronik._startup import prepare

    prepare()
    from cli.ctl.app import main as run

    if merged:
        from cli.merged import add_other_commands

        add_other_commands(main)
    sys.argv[1:] = arguments
    run()


def _print(text: str) -> None:
    try:
        print(text, flush=True)
    except BrokenPipeError:  # as with `| head`; the interpreter would report it again at its exit
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _refusal(command: str, flags: list[str]) -> str:
    from difflib import get_close_matches

    if not command and not flags:
        return catalog.help_text()
    parts = [f"error: there is no command {command!r}" if command else "error: the command is missing"]
    if flags and flags[-1] in catalog.COMMANDS:
        parts.append(f"if {flags[-1]} is the command, write {flags[-2]} after it")
    elif command in catalog.INNER_COMMANDS:
        parts.append(f"write `chronik {catalog.INNER_COMMANDS[command]} {command}`")
    elif command == "stop":
        parts.append(catalog.HOW_TO_STOP)
    else:
        parts += [f"the most similar is `chronik {name}`" for name in get_close_matches(command, catalog.COMMANDS, 1)]
    return "; ".join([*parts, "`chronik --help` lists all"])


if __name__ == "__main__":
    main()
