"""Treats what Django keeps for a thread as a WSGI server does around a request. It acts only in a program that has set Django up.

- Database connections belong to the thread. They are reused as `CONN_MAX_AGE` allows, and closed at its end.
- Clients of caches and the prefix of URLs are in context variables, and each call has a new context. So each call is given them.
- The language, the time zone and the URL configuration are in context variables, too, and end with the call.

It does not send `request_started` and `request_finished`, because their other receivers expect a request.
"""

from __future__ import annotations

import sys
import threading
from contextlib import suppress
from importlib import import_module
from typing import Any


class _Kept(threading.local):
    """Holds the clients of caches that this thread has created."""

    def __init__(self) -> None:
        self.caches: dict[str, Any] = {}
        self.cache_settings: object = None
        """They were created with these, which a test may override."""


_kept = _Kept()


def is_set_up() -> bool:
    return "django.db" in sys.modules and bool(sys.modules["django.conf"].settings.configured)


def begin_call() -> None:
    """Call it on the thread and in the context of a plain function."""
    if not is_set_up():
        return
    db = sys.modules["django.db"]
    db.reset_queries()
    db.close_old_connections()
    prefix = sys.modules["django.conf"].settings.FORCE_SCRIPT_NAME
    if prefix is not None:
        import_module("django.urls").set_script_prefix(prefix)
    caches = _caches()
    if caches is not None:
        _lend_caches(caches)


def end_call() -> None:
    if not is_set_up():
        return
    sys.modules["django.db"].close_old_connections()
    caches = _caches()
    if caches is not None:
        caches.close_all()


def end_thread() -> None:
    if is_set_up():
        sys.modules["django.db"].connections.close_all()


async def close_broken_connections() -> None:
    """Close those of the one thread on which Django runs the queries of all coroutines."""

    def close() -> None:
        for connection in sys.modules["django.db"].connections.all():
            if connection.errors_occurred:
                connection.close_if_unusable_or_obsolete()

    await import_module("asgiref.sync").sync_to_async(close)()


def _caches() -> Any:
    """Return None until the application has imported them."""
    return getattr(sys.modules.get("django.core.cache"), "caches", None)


def _lend_caches(caches: Any) -> None:
    if _kept.cache_settings is not caches.settings:
        _kept.cache_settings = caches.settings
        _kept.caches = {}
        for alias in caches:
            with suppress(Exception):  # a call that uses this cache gets the error from Django
                _kept.caches[alias] = caches.create_connection(alias)
    for alias, cache in _kept.caches.items():
        caches[alias] = cache
