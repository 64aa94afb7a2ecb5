"""Prints the names that a version declares: commands, flags, keys, variables, Kafka settings and the package `chronik`.

A script, so that it also runs on the sources of a release: `python -P declared.py SOURCES`.
"""

import inspect
import io
import pkgutil
import re
import sys
import tomllib
from contextlib import redirect_stdout, suppress
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path

import typer

OUTBOX_ACTIONS = ("relay", "create", "sql", "status", "retry", "discard", "adopt", "prune", "forget")


def flags(name, command):
    yield f"command {name}"
    for position, _ in enumerate(one for one in command.params if one.param_type_name == "argument"):
        yield f"argument {name} {position}"
    for parameter in command.params:
        yield from (f"flag {name} {flag}" for flag in (*parameter.opts, *parameter.secondary_opts) if flag.startswith("-"))
        if parameter.envvar:
            yield f"variable {parameter.envvar}"
    for word, below in getattr(command, "commands", {}).items():
        yield from flags(f"{name} {word}", below)


def help_of(main, command):
    sys.argv = [*command.split(), "--help"]
    with redirect_stdout(io.StringIO()) as output, suppress(SystemExit):
        main()
    return output.getvalue()


def flags_in_help(main, command):
    """argparse has no public way to list a parser's arguments."""
    text = help_of(main, command)
    if f"usage: {command} " in text.lower():
        yield f"command {command}"
        yield from (f"flag {command} {flag}" for flag in re.findall(r"--[a-z][a-z-]+", text))
        yield from (f"variable {name}" for name in re.findall(r"CHRONIK_[A-Z_]+", text))


def names_for_applications(sources):
    """They came with 0.5.0."""
    scripts = tomllib.loads((sources / "pyproject.toml").read_text())["project"]["scripts"]
    yield from (f"program {name}" for name in scripts)
    main = pkgutil.resolve_name(scripts["chronik"])
    for command in ("chronik", "chronik run", *(f"chronik outbox {action}" for action in OUTBOX_ACTIONS)):
        yield from flags_in_help(main, command)
    yield from (f"command chronik {name}" for name in re.findall(r"^  ([a-z][a-z-]+)  ", help_of(main, "chronik"), re.MULTILINE))
    if find_spec("taskiq"):
        yield from python_names("chronik.taskiq.ChronikBroker", import_module("chronik.taskiq").ChronikBroker)


def python_names(name, thing):
    """A parameter has its position unless it is keyword-only, and a further line if it is optional."""
    yield f"python {name}"
    if inspect.isfunction(thing) or (inspect.isclass(thing) and not issubclass(thing, Exception)):
        for position, one in enumerate(inspect.signature(thing).parameters.values()):
            yield f"python {name}({one.name})" + ("" if one.kind in (one.KEYWORD_ONLY, one.VAR_KEYWORD) else f" at {position}")
            if one.default is not one.empty:
                yield f"python {name}({one.name}) optional"
    if inspect.isclass(thing):
        for member in {*vars(thing), *inspect.get_annotations(thing)}:
            if not member.startswith("_"):
                yield from python_names(f"{name}.{member}", getattr(thing, member, None))


def names(sources):
    yield from flags("chronik-server", typer.main.get_command(import_module("cli.app").app))
    keys = "cli.config.keys" if (sources / "cli/config/keys.py").is_file() else "cli.keys"
    for key in import_module(keys).KEYS.values():
        yield f"key {key.name}"
        yield from (f"variable {name}" for name in key.env_names)
    settings = import_module("broker.settings")
    yield from (f"broker setting {name}" for name in settings.BROKER_SETTINGS)
    yield from (f"topic setting {name}" for name in settings.TOPIC_SETTINGS)
    if not (sources / "chronik").is_dir():
        return  # the first release has neither this package nor kraft-ctl
    yield from flags("kraft-ctl", typer.main.get_command(import_module("cli.ctl.app").app))
    for module in ("chronik", "chronik.testing", "chronik.pytest_plugin"):
        for name, thing in inspect.getmembers(import_module(module)):
            if not name.startswith("_") and getattr(thing, "__module__", "").startswith("chronik"):
                yield from python_names(f"{module}.{name}", thing)
    if (sources / "chronik" / "celery.py").is_file():  # without the members, which are kombu's interface
        yield from (f"python chronik.celery.{name}" for name in import_module("chronik.celery").__all__)
    if (sources / "chronik" / "_topics").is_dir():
        yield from names_for_applications(sources)


if __name__ == "__main__":
    sys.path.insert(0, sys.argv[1])
    print("\n".join(names(Path(sys.argv[1]))))
