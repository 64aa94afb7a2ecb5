"""The command that compiles an installation fits the way in which it was installed."""

import json
import shlex
import sys

import pytest

import chronik
from chronik._packages import LIBRARY, PLACE, how_to_compile

PIP = [sys.executable, "-m", "pip", "install", "--no-cache-dir", "--no-deps", "--force-reinstall"]
UV = ["uv", "pip", "install", "--python", sys.executable, "--no-cache", "--no-deps", "--reinstall"]
GIT = {"url": "https://git.example/chronik", "vcs_info": {"vcs": "git", "commit_id": "abc123", "requested_revision": "main"}}


def install(site, origin, installer="pip"):
    (site / "chronik" / PLACE).mkdir(parents=True)
    records = site / f"chronik-{chronik.__version__}.dist-info"
    records.mkdir()
    (records / "INSTALLER").write_text(f"{installer}\n")
    if origin is not None:
        (records / "direct_url.json").write_text(origin if isinstance(origin, str) else json.dumps(origin))
    return site / "chronik"


def command_of(home):
    return shlex.split(how_to_compile(home).split("`")[1])


@pytest.mark.parametrize(("installer", "command"), [("pip", PIP), ("uv", UV)])
def test_a_repository_is_built_again_at_the_installed_commit(tmp_path, installer, command):
    assert command_of(install(tmp_path, GIT, installer)) == ["CHRONIK_COMPILED=1", *command, "git+https://git.example/chronik@abc123"]


def test_a_folder_of_a_repository_is_named(tmp_path):
    assert command_of(install(tmp_path, {**GIT, "subdirectory": "a b"}))[-1] == "git+https://git.example/chronik@abc123#subdirectory=a b"


def test_a_directory_is_named_while_it_exists(tmp_path):
    sources = tmp_path / "my sources"
    sources.mkdir()
    home = install(tmp_path, {"url": sources.as_uri(), "dir_info": {}})
    assert command_of(home)[-1] == sources.as_uri()
    sources.rmdir()
    assert command_of(home)[-1] == "."


@pytest.mark.parametrize("origin", [None, "", "[]", "{}", '{"url": 1}', {"url": "https://files.example/chronik-1-py3-none-any.whl"}])
def test_without_known_sources_no_package_of_an_index_is_suggested(tmp_path, origin):
    home = install(tmp_path, origin)
    assert command_of(home) == ["CHRONIK_COMPILED=1", *PIP, "."]
    assert how_to_compile(home).endswith(f"in a directory with the sources of Chronik {chronik.__version__}")


def test_a_compiled_installation_needs_no_command(tmp_path):
    home = install(tmp_path, GIT)
    (home / PLACE / LIBRARY).touch()
    assert how_to_compile(home) == ""


def test_a_checkout_is_compiled_with_make(tmp_path):
    assert how_to_compile(tmp_path / "chronik") == f"run `make compiled` in {tmp_path}"
