"""Exit codes of the commands for nodes, their error messages, and the command to run next.

An error that the user can cause or solve is printed as one line, without a traceback.
"""

from __future__ import annotations

import errno
import signal
import socket
import sys
from collections.abc import Iterator
from enum import IntEnum
from pathlib import Path

from chronik import _processes as processes
from chronik._base.address import AddressError
from chronik._base.errors import UNREADABLE, DamageError, DataDirectoryError, DiskFullError, FlushError, InvariantError
from chronik._kafka.errors import TlsError
from wal import system


class Exit(IntEnum):
    OK = 0
    UNEXPECTED = 1
    USAGE = 2
    PORT_IN_USE = 3
    DATA_DIRECTORY = 4
    DISK = 5
    DAMAGE = 6
    INTERRUPTED = 130


NEEDS_A_PERSON = frozenset({Exit.USAGE, Exit.DATA_DIRECTORY, Exit.DISK, Exit.DAMAGE})
"""A process that exits with one of these is not started again automatically."""


class StartError(Exception):
    """The process cannot start or continue; the text says why and what to do."""

    def __init__(self, code: Exit, text: str) -> None:
        super().__init__(text)
        self.code = code


def shown(path: Path) -> str:
    """The path relative to the working directory, if it is below it."""
    try:
        return str(path.relative_to(Path.cwd()))
    except ValueError:
        return str(path)


def next_command(*arguments: str) -> str:
    """Return a command line of this installation that the user can paste. `chronik` alone works only if its directory is on the PATH."""
    name = system.program_name("chronik")
    for neighbor in (Path(sys.argv[0]).absolute(), Path(sys.executable)):
        script = neighbor.with_name(name)
        if script.is_file():
            return system.command_line([_callable_name(script), *arguments])
    return system.command_line([sys.executable, "-m", "chronik._command", *arguments])


def _callable_name(script: Path) -> str:
    import shutil  # slow to import, and needed only for messages

    found = shutil.which(script.name)
    return script.name if found and Path(found).samefile(script) else shown(script)


def describe_exit(code: int) -> str:
    """Describe the exit code of a child process; a negative one is the signal that killed it."""
    if code < 0 or code > 128:
        number = -code if code < 0 else code - 128
        try:
            name = signal.Signals(number).name
        except ValueError:
            name = f"signal {number}"
        hint = "; possibly by the system, for lack of memory" if number == processes.KILL else ""
        return f"killed by {name} (exit code {128 + number}){hint}"
    meanings = {
        Exit.OK: "normal shutdown",
        Exit.UNEXPECTED: "unexpected error",
        Exit.USAGE: "wrong flag or configuration",
        Exit.PORT_IN_USE: "port in use",
        Exit.DATA_DIRECTORY: "data directory unusable",
        Exit.DISK: "write or fsync failed",
        Exit.DAMAGE: "damaged data",
    }
    return f"exit code {code}" + (f", {meanings[Exit(code)]}" if code in meanings else "")


def port_owner(port: int) -> str:
    """The process that uses `port`, as "pid 17 (java)", or a text that its pid is not visible."""
    import psutil  # slow to import, and only needed for this error

    try:
        found = [one for one in psutil.net_connections("tcp") if one.laddr and one.laddr.port == port and one.pid]
        for connection in sorted(found, key=lambda one: one.status != psutil.CONN_LISTEN):
            what = "" if connection.status == psutil.CONN_LISTEN else "an outgoing connection of "
            return f"{what}pid {connection.pid} ({psutil.Process(connection.pid).name()})"
    except psutil.Error, OSError:
        pass  # reported as not visible
    return "another process (its pid is not visible to this user)"


def check_port(host: str, port: int, flag: str) -> None:
    """Raise StartError when `port` cannot be bound. `flag`: the option that sets the port, for the error text."""
    try:
        _bind(host, port)
        if not system.LINUX:
            _check_overlapping(host, port)
    except socket.gaierror as error:
        raise StartError(Exit.USAGE, f"Address {host} cannot be resolved: {error.strerror}; bind 0.0.0.0 or an address of this machine") from error
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise StartError(Exit.PORT_IN_USE, f"Port {port} already in use by {port_owner(port)}; stop it or choose another with {flag}") from error
        if error.errno == errno.EACCES and system.WINDOWS:
            cause = "is reserved by Windows, usually for Hyper-V or WSL, or by another program"
            advice = f"choose another with {flag}, outside the ranges of: netsh interface ipv4 show excludedportrange protocol=tcp"
            raise StartError(Exit.PORT_IN_USE, f"Port {port} {cause}; {advice}") from error
        if error.errno == errno.EACCES:
            raise StartError(Exit.PORT_IN_USE, f"Port {port} needs privileges that this user lacks; choose one above 1023 with {flag}") from error
        raise StartError(
            Exit.USAGE, f"Address {host}:{port} cannot be bound: {error.strerror}; bind 0.0.0.0 or an address of this machine"
        ) from error


def _bind(host: str, port: int) -> None:
    with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM) as probe:
        system.allow_rebinding(probe)
        probe.bind((host, port))


def _check_overlapping(host: str, port: int) -> None:
    """macOS and Windows let one program bind all addresses, and another a single one. The second would take the clients of the first."""
    everywhere, loopback = ("::", "::1") if ":" in host else ("0.0.0.0", "127.0.0.1")
    try:
        _bind(loopback if host in (everywhere, "") else everywhere, port)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for inner in error.exceptions:
            yield from _leaves(inner)
    else:
        yield error


def explain(error: BaseException) -> StartError | None:
    """Convert an error with a known cause outside this program to a StartError; None for any other error."""
    for leaf in _leaves(error):
        match leaf:
            case StartError():
                return leaf
            case DataDirectoryError():
                return StartError(Exit.DATA_DIRECTORY, str(leaf))
            case AddressError():  # another process has taken the port after `check_ports`
                return StartError(Exit.PORT_IN_USE, str(leaf))
            case TlsError():
                return StartError(Exit.USAGE, str(leaf))
            case DamageError():
                return StartError(Exit.DAMAGE, f"{leaf}; for details run: {next_command('debug', 'wal-verify', '--path', 'DATA_DIR')}")
            case FlushError():
                return StartError(Exit.DISK, f"{leaf}; the node stopped to protect its data. Check the disk and the system log before starting again")
            case DiskFullError():
                return StartError(Exit.DISK, f"{leaf}, then start again")
            case InvariantError():
                return None
            case OSError(errno=errno.EADDRINUSE):
                text = leaf.strerror or "A port is already in use"
                return StartError(Exit.PORT_IN_USE, text if "--" in text else f"{text}; stop the process that uses it or choose another port")
            case OSError(errno=errno.ENOSPC | errno.EDQUOT):
                return StartError(Exit.DISK, f"{leaf.filename or 'The data directory'}: the disk is full; free at least 256 MiB, then start again")
            case OSError(errno=errno.EROFS):
                text = f"{leaf.filename or 'The data directory'}: the file system is read-only, which Linux does after disk errors"
                return StartError(Exit.DISK, f"{text}; check the disk and the system log, mount it for writing, then start again")
            case OSError(errno=number) if number in UNREADABLE:
                text = f"{leaf.filename or 'a file'}: the disk cannot read it: {leaf.strerror}; check the disk and the system log, then start again"
                return StartError(Exit.DISK, f"{text}. If the file is lost, treat this node as one whose disk is lost")
            case PermissionError():
                return StartError(
                    Exit.DATA_DIRECTORY, f"{leaf.filename or 'A file'}: permission denied; run as the owner of the data or change its owner"
                )
    return None
