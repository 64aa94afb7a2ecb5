"""`--env-file`: adds the variables of files to the environment of this process, from which its workers and helpers inherit them.

Precedence: the environment, the last file, earlier files. python-dotenv parses the lines. It would skip a bad one; here that stops the command.
Messages show no value, because it may be a secret.
"""

from __future__ import annotations

import io
import os
import re
from collections import ChainMap
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from pathlib import Path

from chronik._values.path import read_path
from chronik._values.text import bare, read_text_file
from cli.config import ConfigError

FLAG = "--env-file"
TAKEN = "CHRONIK_FROM_ENV_FILE"
"""The names that came from files. A node that restarts in place inherits them, and must not take them for its real environment."""

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]*")
_READ_BEFORE = re.compile(r"CHRONIK_COMPILED|PYTHON\w+|LD_\w+|MALLOC_\w+|GLIBC_TUNABLES")
_WINDOWS_PATH = re.compile(r'"(?:[A-Za-z]:|\.{1,2})\\(?!\\)')
_HOW = "write NAME=value; a value that begins with a quote must end with it"


def split_flag(arguments: Sequence[str]) -> tuple[list[str], list[str]]:
    """(the values of the flag, all other arguments). The flag may stand anywhere. Raises ConfigError."""
    files: list[str] = []
    others: list[str] = []
    words = iter(arguments)
    for word in words:
        name, equals, value = word.partition("=")
        if name != FLAG:
            others.append(word)
            continue
        file = value if equals else next(words, "")
        if not file or file.startswith("--"):
            raise ConfigError([f"{FLAG} needs the path of a file"])
        files.append(file)
    return files, others


def apply(files: Sequence[str], env: MutableMapping[str, str]) -> list[str]:
    """Add the variables of `files` to `env`. Returns warnings. Raises ConfigError, and then leaves `env` as it was."""
    paths = [_path(text) for text in files]
    inherited = env.get(TAKEN, "").split()
    if inherited and any(path.exists() and not path.is_file() for path in paths):
        return []  # a restart cannot read a pipe again
    own = {name: text for name, text in env.items() if name not in inherited and bare(text)}
    found: dict[str, str] = {}
    warnings: list[str] = []
    for path in paths:
        for name, text in _variables(path, ChainMap(own, found)):
            if name in own:
                continue
            if _READ_BEFORE.fullmatch(name):
                warnings.append(f"{name} in {path} is ignored, because it is read before the file; set it in the environment")
            else:
                found[name] = os.fsdecode(text.encode(errors="surrogateescape"))  # UTF-8, also under another locale
    for name in inherited:
        env.pop(name, None)
    env.update(found)
    env[TAKEN] = " ".join(found)
    return warnings


def _path(text: str) -> Path:
    try:
        return read_path(text)
    except ValueError as error:
        raise ConfigError([f"{FLAG} {error}"]) from None


def _variables(path: Path, known: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """(name, value) of each line. `known`: what a value may refer to; the caller adds each line to it."""
    from dotenv.parser import parse_stream

    try:
        text = read_text_file(path)
    except ValueError as error:
        raise ConfigError([f"{FLAG}: {error}"]) from None
    for binding in parse_stream(io.StringIO(text)):
        written = binding.original.string
        blank_lines = written.removesuffix(written.lstrip()).count("\n")
        where = f"{path} line {binding.original.line + blank_lines}"
        name = binding.key
        if binding.error or (name is not None and not _NAME.fullmatch(name)):
            raise ConfigError([f"{where} is not understood; {_HOW}"])
        if name is None or binding.value is None:
            continue  # a comment, or a name alone, with which docker passes on a variable of the environment
        as_typed = written.partition("=")[2].lstrip()
        if _WINDOWS_PATH.match(as_typed):
            raise ConfigError([f"{where}: between double quotes a backslash begins an escape; write the path of {name} in single quotes"])
        yield name, binding.value if as_typed.startswith("'") else _expanded(binding.value, known, where)


def _expanded(value: str, known: Mapping[str, str], where: str) -> str:
    """Replace ${NAME} and ${NAME:-default}. python-dotenv would take an unset name for an empty one."""
    from dotenv.variables import Variable, parse_variables

    parts = list(parse_variables(value))
    if any(isinstance(part, Variable) and part.default is None and part.name not in known for part in parts):
        raise ConfigError([f"{where} refers to a variable that is not set; set it, write ${{NAME:-default}}, or put the value in single quotes"])
    return "".join(part.resolve(known) for part in parts)
