"""Chooses between `django.tasks` and its backport `django_tasks`.

A library can install the backport beside Django 6. So the project's settings decide, and not which import works.
Either's decorator takes the class of its tasks from the backend, so the tasks of both run.
"""

from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from types import ModuleType
from typing import Any

import django
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from chronik._base.place import advice_for

_BACKPORT = "django_tasks"


def _chosen() -> ModuleType:
    lists_backport = any(app.partition(".")[0] == _BACKPORT for app in settings.INSTALLED_APPS)
    if django.VERSION >= (6, 0) and not lists_backport:
        return import_module("django.tasks")
    backport = import_module(_BACKPORT) if find_spec(_BACKPORT) else None
    if backport is None or tuple(map(int, backport.__version__.split(".")[:2])) < (0, 12):
        advice = advice_for(machine="run: pip install 'django-tasks>=0.12'", container="add django-tasks>=0.12 to the image")
        raise ImproperlyConfigured(f"chronik.django needs the tasks of Django 6, or their backport; {advice}")
    return backport


tasks = _chosen()
base = import_module(f"{tasks.__name__}.base")
signals = import_module(f"{tasks.__name__}.signals")
_exceptions = import_module(f"{tasks.__name__}.exceptions")

BaseTaskBackend: Any = import_module(f"{tasks.__name__}.backends.base").BaseTaskBackend
InvalidTask: type[Exception] = getattr(_exceptions, "InvalidTask", None) or _exceptions.InvalidTaskError  # the name in django-tasks 0.12
Status = base.TaskResultStatus
