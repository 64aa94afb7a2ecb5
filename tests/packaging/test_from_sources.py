"""Installations from the sources with pip and uv: they compile only on request, whatever the installers have in their caches.

A request to compile is seen by its failure without a compiler. Only the last test compiles.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.packaging.build import PINNED, clean_environment

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]  # they install from the package index
NO_COMPILER = "no-such-compiler"
REFUSAL = "chronik cannot be compiled"
ADVICE = "from chronik._packages import HERE, how_to_compile; print(how_to_compile(HERE))"


class Environment:
    """A virtual environment, and caches of its own."""

    def __init__(self, folder, installer):
        self.folder = folder
        self.python = folder / "environment/bin/python"
        self.variables = {
            **PINNED,
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "PIP_CACHE_DIR": str(folder / "cache"),
            "UV_CACHE_DIR": str(folder / "cache"),
            "UV_BUILD_CONSTRAINT": PINNED["PIP_CONSTRAINT"],
        }
        seed = ["--seed"] if installer == "pip" else []
        self.run("uv", "venv", *seed, "--python", sys.executable, "environment").check_returncode()
        self._install = {"pip": [self.python, "-m", "pip", "install"], "uv": ["uv", "pip", "install", "--python", self.python]}[installer]

    def run(self, *command, **variables):
        environment = clean_environment(**self.variables, **variables)
        return subprocess.run(command, cwd=self.folder, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

    def install(self, sources, **variables):
        return self.run(*self._install, "--verbose", "--no-deps", sources, **variables)

    def advice(self):
        done = self.run(self.python, "-c", ADVICE)
        assert done.returncode == 0, done.stdout
        return done.stdout.strip()

    def follow_advice(self, **variables):
        return self.run("sh", "-c", self.advice().split("`")[1], **variables)


def url_of(repository):
    """With the commit, because only then pip keeps the wheel in its cache."""
    commit = subprocess.check_output(["git", "-C", repository, "rev-parse", "HEAD"], text=True).strip()
    return f"git+{repository.as_uri()}@{commit}"


@pytest.mark.parametrize("installer", ["uv", pytest.param("pip", marks=pytest.mark.long)])
def test_a_plain_build_needs_no_mypy_and_its_advice_builds_again(repository, tmp_path, installer):
    environment = Environment(tmp_path, installer)
    plain = environment.install(url_of(repository))
    assert plain.returncode == 0, plain.stdout
    assert "Collecting mypy" not in plain.stdout
    assert list((tmp_path / "cache").rglob("mypy*")) == []
    assert list(tmp_path.glob("environment/lib/*/site-packages/chronik/**/*.so")) == []
    assert url_of(repository) in environment.advice()
    again = environment.follow_advice(CC=NO_COMPILER)
    assert again.returncode != 0 and REFUSAL in again.stdout, again.stdout


def test_uv_builds_a_directory_again_when_the_variable_or_a_source_changes(repository, tmp_path):
    environment = Environment(tmp_path, "uv")
    sources = tmp_path / "sources"
    subprocess.run(["git", "clone", "--quiet", repository, sources], check=True)
    (tmp_path / "requirements.txt").write_text(f"chronik @ {sources.as_uri()}")  # on the command line, uv always builds a directory again
    requirements = "--requirement=requirements.txt"
    environment.install(requirements).check_returncode()
    (sources / "wal/logs/added.py").touch()
    environment.install(requirements).check_returncode()
    assert len(list(tmp_path.glob("environment/lib/*/site-packages/chronik/_program/wal/logs/added.py"))) == 1
    assert REFUSAL in environment.install(requirements, CHRONIK_COMPILED="1", CC=NO_COMPILER).stdout


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_the_advice_compiles_the_installation(repository, tmp_path):
    environment = Environment(tmp_path, "uv")
    environment.install(url_of(repository)).check_returncode()
    done = environment.follow_advice()
    assert done.returncode == 0, done.stdout
    assert environment.advice() == ""
