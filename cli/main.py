"""Entry point of `chronik-server`, which is also installed as `kraft-server`: runs the command, and prints errors as one line with an exit code.

A simple `start` is parsed here, without the command-line libraries, because importing them takes 150 ms.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence

from broker.io import interpreter
from chronik import _processes as processes
from cli.output import discard_output

START_FLAGS = {
    "--kafka-port": "kafka_port",
    "--kafka-host": "kafka_host",
    "--admin-port": "admin_port",
    "--admin-host": "admin_host",
    "--data-dir": "data_dir",
    "--advertised-host": "advertised_host",
    "--node-id": "cluster.node_id",
    "--node-addr": "cluster.node_addr",
    "--advertised-node-addr": "cluster.advertised_node_addr",
    "--workers": "workers.count",
    "--log": "log",
    "--log-format": "log_format",
}
"""Keys by flag, for the flags of `start` with one value. `cli.app` declares the same flags."""

_ROOT_FLAGS = ("--help", "--version", "--install-completion", "--show-completion")


def with_default_command(arguments: Sequence[str]) -> list[str]:
    """Add the default command `start` if there is none. The global flags need no command."""
    if not arguments or (arguments[0].startswith("-") and arguments[0].partition("=")[0] not in _ROOT_FLAGS):
        return ["start", *arguments]
    return list(arguments)


def parse_simple_start(arguments: Sequence[str]) -> tuple[str | None, dict[str, str]] | None:
    """(configuration file, values by key) of a `start` whose flags are all `--name value`, each once; None for anything else."""
    if not arguments or arguments[0] != "start" or len(arguments) % 2 == 0:
        return None
    names, values = arguments[1::2], arguments[2::2]
    given = dict(zip(names, values, strict=True))
    if len(given) < len(names) or any(value.startswith("-") for value in values):
        return None
    config = given.pop("--config", None)
    if any(name not in START_FLAGS for name in given):
        return None
    return config, {START_FLAGS[name]: value for name, value in given.items()}


def _run(arguments: Sequence[str]) -> int:
    if list(arguments) == ["--version"]:
        from broker.version import describe

        print(describe())
        return 0
    if list(arguments) == ["testing"]:
        from cli.testing.helper import serve

        return serve()
    if list(arguments) == ["testing", "--node"]:
        from chronik._processes import run_started
        from cli.testing.node import run_test_node

        return run_started(run_test_node)
    if arguments[0] == "compact" and len(arguments) == 3:
        from cli import compact

        return compact.run(int(arguments[1]), arguments[2])
    if list(arguments) == ["gateway"]:
        from cli import logs
        from gateway import process

        logs.configure("warn")
        return process.run()
    if list(arguments) == ["console-query"]:
        from gateway.console.sql import child

        return child.run()
    if list(arguments) == ["start", "--as-worker"]:
        from cli.config.handover import from_variables
        from cli.start import run_resolved

        return run_resolved(from_variables(os.environ))
    simple = parse_simple_start(arguments)
    if simple is not None:
        from cli.config import find_file, load
        from cli.start import run

        config, flags = simple
        return run(load(flags, os.environ, find_file(config, os.environ)))
    interpreter.resume_collector()
    from broker.version import command_name
    from cli.app import app
    from cli.help import help_text

    if (text := help_text(app, arguments, command_name())) is not None:
        print(text)
        return 0
    app(list(arguments), prog_name=command_name())
    return 0


def _read_env_files(arguments: Sequence[str]) -> list[str]:
    """Returns the other arguments."""
    from cli import env_file

    files, others = env_file.split_flag(arguments)
    if files:
        for warning in env_file.apply(files, os.environ):
            print(f"warning: {warning}", file=sys.stderr)
    return others


def main(arguments: Sequence[str] | None = None) -> None:
    """Run a command and exit with its code."""
    interpreter.pause_collector()
    processes.use_utf8()
    from cli.config import ConfigError
    from cli.exits import Exit, StartError

    try:
        others = _read_env_files(sys.argv[1:] if arguments is None else arguments)
        sys.exit(_run(with_default_command(others)))
    except ConfigError as error:
        for problem in error.problems:
            print(f"error: {problem}", file=sys.stderr)
        sys.exit(Exit.USAGE)
    except StartError as error:
        print(f"error: {error}", file=sys.stderr)
        sys.exit(error.code)
    except PermissionError as error:
        print(f"error: {error.filename or 'a file'}: {error.strerror}; run this as the user of the node, or as root", file=sys.stderr)
        sys.exit(Exit.DATA_DIRECTORY)
    except BrokenPipeError:
        discard_output()
        sys.exit(Exit.UNEXPECTED)


if __name__ == "__main__":
    main()
