"""Confines this process for good with a seccomp filter (docs/adr/0111-sql-in-the-console.md).

Afterwards, all its threads can compute, allocate memory, start threads, and use the descriptors that are open. Every other system call fails, so
nothing can be opened or imported, no socket made, no program started, and no other process signalled or read.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
import sys
from typing import NamedTuple

_CALLS = {
    "read": (0, 63),
    "write": (1, 64),
    "writev": (20, 66),
    "recvfrom": (45, 207),
    "sendto": (44, 206),
    "close": (3, 57),
    "mmap": (9, 222),
    "munmap": (11, 215),
    "mremap": (25, 216),
    "mprotect": (10, 226),
    "madvise": (28, 233),
    "brk": (12, 214),
    "futex": (202, 98),
    "rseq": (334, 293),
    "set_robust_list": (273, 99),
    "sched_yield": (24, 124),
    "sched_getaffinity": (204, 123),
    "getcpu": (309, 168),
    "membarrier": (324, 283),
    "rt_sigaction": (13, 134),
    "rt_sigprocmask": (14, 135),
    "rt_sigreturn": (15, 139),
    "sigaltstack": (131, 132),
    "restart_syscall": (219, 128),
    "getpid": (39, 172),
    "gettid": (186, 178),
    "getrandom": (318, 278),
    "getrusage": (98, 165),
    "clock_gettime": (228, 113),
    "clock_getres": (229, 114),
    "gettimeofday": (96, 169),
    "clock_nanosleep": (230, 115),
    "nanosleep": (35, 101),
    "exit": (60, 93),
    "exit_group": (231, 94),
}
"""The allowed calls, with their numbers on x86-64 and on ARM64."""


class _Machine(NamedTuple):
    """`column`: of `_CALLS`. `audit_arch`: as in linux/audit.h. The others are numbers of system calls."""

    column: int
    audit_arch: int
    clone: int
    seccomp: int


_MACHINES = {"x86_64": _Machine(0, 0xC000003E, 56, 317), "aarch64": _Machine(1, 0xC00000B7, 220, 277)}
_CLONE3 = 435
_CLONE_THREAD = 0x10000
_PR_SET_NO_NEW_PRIVS = 38
_SET_MODE_FILTER, _GET_ACTION_AVAIL = 1, 2
_ALL_THREADS = 1
_ALLOW, _FAIL = 0x7FFF0000, 0x00050000
_LOAD, _IF_EQUAL, _IF_BITS, _RETURN = 0x20, 0x15, 0x45, 0x06
_NUMBER_AT, _ARCH_AT, _FIRST_ARGUMENT_AT = 0, 4, 16


class _Program(ctypes.Structure):
    _fields_ = (("length", ctypes.c_ushort), ("instructions", ctypes.c_char_p))


def is_available() -> bool:
    """Changes nothing. `enter` can still fail."""
    try:
        _seccomp(_machine(), _GET_ACTION_AVAIL, 0, ctypes.c_uint32(_FAIL))
    except OSError:
        return False
    return True


def enter() -> None:
    """Raises OSError if the process is not confined."""
    machine = _machine()
    instructions = _instructions(machine)
    arguments = map(ctypes.c_ulong, (1, 0, 0, 0))
    if ctypes.CDLL(None, use_errno=True).prctl(_PR_SET_NO_NEW_PRIVS, *arguments) != 0:
        raise OSError(ctypes.get_errno(), "the system refuses no_new_privs")
    _seccomp(machine, _SET_MODE_FILTER, _ALL_THREADS, _Program(len(instructions), b"".join(instructions)))
    try:
        os.stat("/")
    except PermissionError:
        return
    raise OSError(errno.ENOTSUP, "the system accepts a seccomp filter, but does not apply it")


def _machine() -> _Machine:
    if sys.platform == "linux":
        found = _MACHINES.get(os.uname().machine)
        if found is not None and sys.maxsize > 1 << 32:
            return found
    raise OSError(errno.ENOTSUP, "the sandbox needs 64-bit Linux on x86 or ARM")


def _seccomp(machine: _Machine, operation: int, flags: int, argument: ctypes.Structure | ctypes.c_uint32) -> None:
    numbers = map(ctypes.c_long, (machine.seccomp, operation, flags))
    if ctypes.CDLL(None, use_errno=True).syscall(*numbers, ctypes.byref(argument)) != 0:
        raise OSError(ctypes.get_errno(), "the system refuses seccomp")


def _instructions(machine: _Machine) -> list[bytes]:
    """Classic BPF. A jump counts the instructions that it skips."""
    allow = _instruction(_RETURN, _ALLOW)
    refuse = _instruction(_RETURN, _FAIL | errno.EPERM)
    program = [_instruction(_LOAD, _ARCH_AT), _instruction(_IF_EQUAL, machine.audit_arch, then=1), refuse]
    program.append(_instruction(_LOAD, _NUMBER_AT))
    for numbers in _CALLS.values():
        program += [_instruction(_IF_EQUAL, numbers[machine.column], otherwise=1), allow]
    # A filter cannot read the flags of clone3. After ENOSYS, the C library uses clone.
    program += [_instruction(_IF_EQUAL, _CLONE3, otherwise=1), _instruction(_RETURN, _FAIL | errno.ENOSYS)]
    program += [_instruction(_IF_EQUAL, machine.clone, then=1), refuse]
    program += [_instruction(_LOAD, _FIRST_ARGUMENT_AT), _instruction(_IF_BITS, _CLONE_THREAD, then=1), refuse, allow]
    return program


def _instruction(code: int, operand: int, then: int = 0, otherwise: int = 0) -> bytes:
    return struct.pack("HBBI", code, then, otherwise, operand)
