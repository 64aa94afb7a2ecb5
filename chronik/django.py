"""Runs Django's tasks on Chronik (docs/guides/django.md). The worker is `chronik run chronik.django`.

TASKS = {"default": {"BACKEND": "chronik.django.Backend", "QUEUES": ["default", "mail"]}}
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from typing import Any

from chronik._topics.errors import TopicError

__all__ = ["handlers"]


def handlers(*queues: str) -> list[Callable[..., object]]:
    """Return a handler for each queue that the setting `TASKS` gives to `chronik.django.Backend`. Pass them to `running` or `Cluster.run`.

    Args:
        queues: only the queues with these names. By default, all.

    Raises:
        TopicError: the settings are wrong, or have no such queue.
    """
    conf = sys.modules.get("django.conf")
    if conf is None or not (conf.settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        raise TopicError("chronik.django needs the settings of your project; name them in DJANGO_SETTINGS_MODULE, as manage.py does")
    from django.core.exceptions import ImproperlyConfigured

    try:
        from chronik._django.queues import declare_named

        return declare_named(queues)
    except ImproperlyConfigured as error:
        raise TopicError(str(error)) from None


def __getattr__(name: str) -> Any:
    """The base class of `Backend` depends on the project's settings, which may not exist yet when this module is imported."""
    if name != "Backend":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    from chronik._django.backend import Backend

    return Backend
