"""Keeps web pages from writing records and moving positions. A login is no protection: a browser presents its certificate for any page."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping

from gateway.rest.errors import Code, RestError

PROGRAMS_MAX = 16


def refuse_pages(headers: Mapping[str, str]) -> None:
    """Browsers send Origin with every method but GET and HEAD. They send Sec-Fetch-Site only over HTTPS and to the own machine."""
    if "origin" in headers or headers.get("sec-fetch-site", "none") != "none":
        raise RestError(Code.DENIED, "Web pages may not use the REST proxy; call it from your server, without the header Origin")


class Programs:
    """The clients that have changed one consumer instance, which no browser can do.

    A poll is a GET that moves positions, and that of a page can pass `refuse_pages`. But another site cannot choose the browser's User-Agent, and a
    site whose name points to this node cannot choose Host.
    """

    def __init__(self) -> None:
        self._known: deque[tuple[str, str]] = deque(maxlen=PROGRAMS_MAX)

    def note(self, headers: Mapping[str, str]) -> None:
        if _program(headers) not in self._known:
            self._known.append(_program(headers))

    def check(self, headers: Mapping[str, str]) -> None:
        """Some programs look like browsers, such as PowerShell."""
        if _may_be_browser(headers) and _program(headers) not in self._known:
            text = "A browser may not poll. A program that looks like one must first post to the instance, with the same User-Agent and Host"
            raise RestError(Code.DENIED, text)


def would_keep_password(headers: Mapping[str, str]) -> bool:
    """A browser that is asked for a password sends it again for any page. PowerShell only looks like one."""
    return _may_be_browser(headers) and "PowerShell/" not in headers.get("user-agent", "")


def _program(headers: Mapping[str, str]) -> tuple[str, str]:
    return headers.get("user-agent", ""), headers.get("host", "")


def _may_be_browser(headers: Mapping[str, str]) -> bool:
    if "sec-fetch-mode" in headers and "sec-fetch-site" not in headers:  # Node's fetch; browsers send both or neither
        return False
    return headers.get("user-agent", "").startswith("Mozilla/") or "accept-language" in headers
