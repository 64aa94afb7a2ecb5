"""Finds the task that a call names. Whoever can write to the topic chooses that name, so it is not trusted."""

from __future__ import annotations

import inspect
import sys
from annotationlib import Format
from importlib import import_module
from typing import Any

from django.apps import apps
from django.conf import settings

from chronik._django import api
from chronik._formats.tasks import DjangoCall


class UnknownTaskError(LookupError):
    """This version of the code has no task with that name, cannot import it, or its task takes other arguments."""


def find_task(call: DjangoCall) -> Any:
    """Return the Task. Raises UnknownTaskError."""
    module, _, name = call.task.rpartition(".")
    task: Any = _names_in(module).get(name)
    if not issubclass(type(task), api.base.Task):  # isinstance would evaluate a lazy object
        raise UnknownTaskError(f"{call.task} is not a task; @task must be the outermost decorator of a function at the top of its module")
    context = [None] if task.takes_context else []
    try:
        inspect.signature(task.func, follow_wrapped=False, annotation_format=Format.FORWARDREF).bind(*context, *call.args, **call.kwargs)
    except TypeError as error:
        raise UnknownTaskError(f"the arguments do not fit the task {call.task}: {error}") from None
    return task


def _names_in(module: str) -> dict[str, object]:
    """An import runs code. So it imports only the modules of the project and its apps, and no script."""
    parts = module.split(".")
    if "__main__" in parts or not all(parts):
        raise UnknownTaskError(f"a worker cannot import a task from {module!r}; move the task into a module of an app")
    if module not in sys.modules and parts[0] not in _own_packages():
        raise UnknownTaskError(f"the module {module} belongs to no installed app; import it first, as in: chronik run chronik.django {module}")
    try:
        return vars(import_module(module))
    except Exception as error:
        if isinstance(error, ModuleNotFoundError) and f"{module}.".startswith(f"{error.name}."):
            raise UnknownTaskError(f"there is no module {module}") from None
        raise UnknownTaskError(f"the import of {module} has failed with {type(error).__name__}: {error}") from error


def _own_packages() -> set[str]:
    modules = [app.name for app in apps.get_app_configs()]
    modules.append(getattr(settings, "SETTINGS_MODULE", None) or "")
    return {module.partition(".")[0] for module in modules}
