"""A small real network for tests, whose connections can be cut or slowed down in each direction. Needs network namespaces of Linux.

Each member has an address in a namespace of its own. A router connects them, and silently drops what `cut` names, as a broken switch does. This
process is member 0: call `enter` first. All namespaces vanish with the processes in them.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable, Sequence

CLIENT = 0
"""Member 0: the program itself, with its clients."""
DELAY_MS = 150
_ENTERED = "CHRONIK_TEST_NAMESPACE"
_ROUTER = "router"
_UNSHARE = ("unshare", *(("--user", "--map-root-user") if os.geteuid() else ()), "--net", "--mount")
"""Without root, the process is root only in a user namespace of its own."""


def why_unusable() -> str:
    """Why this machine cannot make such networks, "" if it can."""
    missing = [program for program in ("ip", "nft", "unshare", "mount") if shutil.which(program) is None]
    if missing:
        return f"needs {', '.join(missing)}"
    if not os.access("/dev/net/tun", os.W_OK):
        return "needs /dev/net/tun"
    tried = subprocess.run((*_UNSHARE, "ip", "link", "add", "type", "veth"), capture_output=True, text=True, check=False)
    return f"cannot create network namespaces: {tried.stderr.strip()}" if tried.returncode else ""


def enter(module: str, arguments: Sequence[str]) -> None:
    """Run `python -m module arguments` again in a network namespace of its own. Returns if this process is there already."""
    if _ENTERED in os.environ:
        return
    private_names = 'mount -t tmpfs names /run && exec "$@"'  # `ip` keeps the names of namespaces there
    command = (*_UNSHARE, "sh", "-c", private_names, "sh", sys.executable, "-m", module, *arguments)
    os.execvpe(command[0], command, {**os.environ, _ENTERED: "1"})


def address(member: int) -> str:
    return f"10.83.{member}.2"


def prefix(member: int) -> tuple[str, ...]:
    """Begin a command with it, to run the program as this member."""
    return ("ip", "netns", "exec", f"member-{member}")


class Cuts:
    """The network. Invariant: `_rules` are the rules that the router has got."""

    def __init__(self, members: int) -> None:
        """Members 1 to `members`, and the client."""
        self._rules: set[str] = set()
        _ip(f"netns add {_ROUTER}", "link set lo up")
        for member in range(members + 1):
            inside = f"-n member-{member} " if member else ""
            if member:
                _ip(f"netns add member-{member}", f"{inside}link set lo up")
            gateway = f"10.83.{member}.1"
            _ip(
                f"{inside}link add eth0 type veth peer name member-{member} netns {_ROUTER}",
                f"{inside}address add {address(member)}/24 dev eth0",
                f"{inside}link set eth0 up",
                f"-n {_ROUTER} address add {gateway}/24 dev member-{member}",
                f"-n {_ROUTER} link set member-{member} up",
                f"{inside}route add default via {gateway}",
            )
        _ip(f"netns exec {_ROUTER} sysctl -q -w net.ipv4.ip_forward=1")
        _ip(
            f"-n {_ROUTER} tuntap add slow mode tun",
            f"-n {_ROUTER} link set slow up",
            f"netns exec {_ROUTER} sysctl -q -w net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.slow.rp_filter=0",
            f"-n {_ROUTER} route add default dev slow table 1",
        )
        command = ("ip", "netns", "exec", _ROUTER, sys.executable, "-m", "tests.chaos.delay", "slow", str(DELAY_MS))
        self._delay = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self._delay.stdout is not None and self._delay.stdout.readline(), "the process that delays packets has ended"

    def cut(self, *directions: tuple[int, int]) -> None:
        """Drop packets from a to b, for each (a, b)."""
        self._add({f"from {address(sender)} to {address(receiver)} blackhole" for sender, receiver in directions})

    def reject(self, *directions: tuple[int, int]) -> None:
        """Answer packets from a to b with TCP resets, for each (a, b)."""
        rules = "".join(f"ip saddr {address(sender)} ip daddr {address(receiver)} reject with tcp reset; " for sender, receiver in directions)
        _nft(f"table ip firewall {{ chain forward {{ type filter hook forward priority 0; {rules}}}; }}")

    def slow_down(self, *directions: tuple[int, int]) -> None:
        """Delay packets from a to b by DELAY_MS, for each (a, b)."""
        self._add({f"iif member-{sender} to {address(receiver)} table 1" for sender, receiver in directions})

    def heal(self) -> None:
        self._change("del", self._rules)
        self._rules = set()
        _nft("flush ruleset")

    def _add(self, rules: set[str]) -> None:
        self._change("add", rules - self._rules)
        self._rules |= rules

    def _change(self, action: str, rules: Iterable[str]) -> None:
        """Change all directions at the same time, as far as one process can."""
        lines = [f"rule {action} {rule}" for rule in rules]
        subprocess.run(("ip", "-n", _ROUTER, "-batch", "-"), input="\n".join(lines), text=True, check=True)


def _nft(command: str) -> None:
    """Change the firewall of the router."""
    subprocess.run(("ip", "netns", "exec", _ROUTER, "nft", command), check=True)


def _ip(*commands: str) -> None:
    for command in commands:
        subprocess.run(("ip", *command.split()), check=True)
