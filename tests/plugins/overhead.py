"""A pytest plugin that removes two costs of a long run: garbage collections of all collected tests, and Typer's building of all commands."""

import copy
import functools
import gc

import pytest
import typer.main

YOUNG_OBJECTS = 20_000
"""Python's 700 cause a collection every few requests."""


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Modules and tests stay until the end, so the collector need not visit them. Each visit would take seconds."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(YOUNG_OBJECTS)
        gc.enable()


@pytest.fixture(scope="session", autouse=True)
def commands_built_once():
    """Typer builds all commands of an app for each call, which takes far longer than the call."""
    build = functools.cache(typer.main.get_group)

    def get_group(app):
        group = copy.copy(build(app))
        group.params = list(group.params)  # the caller appends to them
        return group

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(typer.main, "get_group", get_group)
        yield
