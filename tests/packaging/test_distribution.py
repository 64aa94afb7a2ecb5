"""What is given to others: source distribution, pure wheel, dependencies with wheels for ordinary machines, and the workflow for GitHub."""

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

import chronik
from chronik._packages import CHECKOUT
from tests.packaging import conda
from tests.packaging.newest import PROJECT, PYTHONS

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


@pytest.mark.long
@pytest.mark.timeout(900)
def test_make_wheels_builds_a_source_distribution_and_a_pure_wheel(tmp_path):
    (tmp_path / "chronik-0.1.0.tar.gz").touch()
    subprocess.run([sys.executable, "-m", "tools.wheels", "--pure", "--output", tmp_path], cwd=CHECKOUT, check=True)
    name = f"chronik-{chronik.__version__}"
    assert sorted(os.listdir(tmp_path)) == [f"{name}-py3-none-any.whl", f"{name}.tar.gz"]
    with tarfile.open(tmp_path / f"{name}.tar.gz") as source:
        assert {f"{name}/{file}" for file in ("constraints.txt", "deploy/chronik.toml", "deploy/chronik.service")} <= set(source.getnames())
    with zipfile.ZipFile(tmp_path / f"{name}-py3-none-any.whl") as wheel:
        assert "chronik/_program/gateway/console/static/index.html" in wheel.namelist()
        metadata = BytesParser().parsebytes(wheel.read(f"{name}.dist-info/METADATA"))
    assert metadata["Requires-Python"] == f">={PYTHONS[0]}"


def resolve(platform, python, *options):
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--no-header", "--no-annotate", "-"]
    command += ["--python", sys.executable, "--python-platform", platform, "--python-version", python, *options]
    environment = os.environ | {"MACOSX_DEPLOYMENT_TARGET": OLDEST_MACOS}
    required = "\n".join(PROJECT["dependencies"])
    done = subprocess.run(command, input=required, cwd=CHECKOUT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@pytest.mark.long  # it depends on what others release
@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS)
def test_each_dependency_that_an_installer_chooses_has_a_wheel(platform, python):
    """That some older version has one does not help: installers take the newest, and compile it."""
    assert resolve(platform, python) == resolve(platform, python, "--only-binary", ":all:")


@pytest.mark.long
@pytest.mark.parametrize("python", PYTHONS)
@pytest.mark.parametrize("platform", PLATFORMS[:2])
def test_the_pinned_versions_of_a_server_have_wheels(platform, python):
    assert resolve(platform, python, "--only-binary", ":all:", "--constraints", "constraints.txt")
