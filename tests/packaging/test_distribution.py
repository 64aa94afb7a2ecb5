"""What is given to others: source distribution, pure wheel, dependencies with wheels for ordinary machines, and the workflow for GitHub."""

import ast
import os
import shutil
import subprocess
import sys
import tarfile
import zipfile
from email.parser import BytesParser
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement

import chronik
from chronik._packages import CHECKOUT
from tests.packaging import conda
from tests.packaging.build import turn_to_build
from tests.packaging.newest import PROJECT, PYTHONS

pytestmark = pytest.mark.slow

WORKFLOW = CHECKOUT / ".github/workflows/ci.yml"
PLATFORMS = ["x86_64-manylinux_2_28", "aarch64-manylinux_2_28", "aarch64-apple-darwin", "x86_64-apple-darwin", "x86_64-pc-windows-msvc"]
OLDEST_MACOS = "14.0"


def test_actionlint_accepts_the_workflow():
    try:
        actionlint = shutil.which("actionlint") or conda.program("actionlint", "actionlint", Path(sys.prefix, "actionlint"))
    except conda.UnavailableError as error:
        pytest.skip(str(error))
    done = subprocess.run([actionlint, WORKFLOW], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_workflow_tests_each_python_of_the_metadata():
    assert yaml.safe_load(WORKFLOW.read_text())["jobs"]["quick"]["strategy"]["matrix"]["python"] == PYTHONS


@pytest.mark.parametrize("script", ["setup.py", "client/setup.py"])
def test_a_build_with_an_older_python_names_the_version_that_it_needs(script):
    for path in {"setup.py", script}:
        ast.parse((CHECKOUT / path).read_text(), feature_version=(3, 11))
    program = f"import runpy, setuptools, sys; sys.version_info = (3, 13, 9); runpy.run_path({script!r}, run_name='__main__')"
    done = subprocess.run([sys.executable, "-c", program], cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.startswith(f"Chronik needs Python {PYTHONS[0]} or later")


@pytest.mark.long
@pytest.mark.timeout(900)
def test_make_wheels_builds_a_source_distribution_and_a_pure_wheel(tmp_path):
    (tmp_path / "chronik-0.1.0.tar.gz").touch()
    with turn_to_build():
        subprocess.run([sys.executable, "-m", "tools.wheels", "--pure", "--output", tmp_path], cwd=CHECKOUT, check=True)
    name = f"chronik-{chronik.__version__}"
    assert sorted(os.listdir(tmp_path)) == [f"{name}-py3-none-any.whl", f"{name}.tar.gz"]
    with tarfile.open(tmp_path / f"{name}.tar.gz") as source:
        assert {f"{name}/{file}" for file in ("constraints.txt", "deploy/chronik.toml", "deploy/chronik.service")} <= set(source.getnames())
    with zipfile.ZipFile(tmp_path / f"{name}-py3-none-any.whl") as wheel:
        assert "chronik/_program/gateway/console/static/index.html" in wheel.namelist()
        assert "chronik/_program/gateway/console/manual/operations/disk-full.md" in wheel.namelist()
        metadata = BytesParser().parsebytes(wheel.read(f"{name}.dist-info/METADATA"))
    assert metadata["Requires-Python"] == f">={PYTHONS[0]}"


def resolve(platform, python, *options):
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--no-header", "--no-annotate", "-"]
    command += ["--python", sys.executable, "--python-version", python, *(["--python-platform", platform] if platform else []), *options]
    environment = os.environ | {"MACOSX_DEPLOYMENT_TARGET": OLDEST_MACOS}
    required = "\n".join(PROJECT["dependencies"])
    done = subprocess.run(command, input=required, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.long  # it depends on what others release
@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS)
def test_each_dependency_that_an_installer_chooses_has_a_wheel(platform, python):
    """That some older version has one does not help: installers take the newest, and compile it. This is uv in a checkout."""
    assert resolve(platform, python) == resolve(platform, python, "--only-binary", ":all:")


@pytest.mark.long
@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS[:2])
def test_the_pinned_versions_of_a_server_have_wheels(platform, python):
    assert resolve(platform, python, "--only-binary", ":all:", "--constraints", "constraints.txt")


def test_no_requirement_of_users_excludes_a_newer_version():
    """uv applies such a bound on all systems, whatever its marker says."""
    extras = [one for name, group in PROJECT["optional-dependencies"].items() if name != "dev" for one in group]
    requirements = map(Requirement, [*PROJECT["dependencies"], *extras])
    assert [str(one) for one in requirements if any(bound.operator != ">=" for bound in one.specifier)] == []


@pytest.mark.long
def test_uv_locks_the_newest_version_of_each_dependency_in_a_users_project():
    """It also notices the bounds that dependencies put on each other."""
    newest = resolve(PLATFORMS[0], PYTHONS[0], "--no-config", "--no-deps")
    assert set(newest) <= set(resolve(None, PYTHONS[0], "--no-config", "--universal"))
