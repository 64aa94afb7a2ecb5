"""The Makefile, as a newcomer uses it."""

import re
import subprocess

import pytest

from chronik._packages import CHECKOUT


def test_help_lists_each_target_once_in_a_group():
    printed = subprocess.check_output(["make", "--no-print-directory"], cwd=CHECKOUT, text=True)
    groups = {title: [line.split()[0] for line in lines] for title, *lines in map(str.splitlines, printed.split("\n\n"))}
    targets = set(re.findall(r"^([a-z][a-z-]*):", (CHECKOUT / "Makefile").read_text(), re.MULTILINE))
    assert sorted(target for group in groups.values() for target in group) == sorted(targets)
    assert "cluster" in groups["Use"]


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_the_cluster_is_installed_with_uv_or_else_with_pip(tmp_path, installer):
    subprocess.run(["git", "checkout-index", "--all", f"--prefix={tmp_path}/"], cwd=CHECKOUT, check=True)
    failing_uv = ["WITH_UV=false"] if installer == "pip" else []
    subprocess.run(["make", ".venv/.installed-cluster", *failing_uv], cwd=tmp_path, check=True)
    (record,) = tmp_path.glob(".venv/lib/*/site-packages/chronik-*.dist-info/INSTALLER")
    assert record.read_text().strip() == installer
    for command in ("chronik-server", "pip"):  # the README goes on with pip
        subprocess.run([tmp_path / ".venv/bin" / command, "--version"], check=True)
