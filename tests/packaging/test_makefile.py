"""The Makefile, as a newcomer uses it."""

import re
import subprocess

import pytest

from chronik._packages import CHECKOUT
from tests import release_check


def test_help_lists_each_target_once_in_a_group():
    printed = subprocess.check_output(["make", "--no-print-directory"], cwd=CHECKOUT, text=True)
    groups = {title: [line.split()[0] for line in lines] for title, *lines in map(str.splitlines, printed.split("\n\n"))}
    targets = set(re.findall(r"^([a-z][a-z-]*):", (CHECKOUT / "Makefile").read_text(), re.MULTILINE))
    assert sorted(target for group in groups.values() for target in group) == sorted(targets)
    assert "cluster" in groups["Use"]


def test_the_release_check_goes_on_after_a_failure_and_names_what_failed_or_was_skipped(tmp_path, capsys):
    (tmp_path / "Makefile").write_text("good:\n\ttest $(SIZE) = 7\nbad:\n\tfalse\nabsent:\n\t@echo SKIPPED: needs java\n")
    assert release_check.run_all(["bad"], ["absent"], ["good SIZE=7"], tmp_path) == 1
    summary, skipped, failed = capsys.readouterr().out.splitlines()[-3:]
    assert summary.startswith("1 of 3 checks failed")
    assert skipped == "make absent: SKIPPED: needs java"
    assert failed.startswith("FAILED") and failed.endswith("make bad")
    assert release_check.run_all([], ["good SIZE=7"], [], tmp_path) == 0


def test_each_release_check_is_a_target_that_reads_its_options():
    text = (CHECKOUT / "Makefile").read_text()
    for check in (*release_check.COMPUTING, *release_check.WITH_NODES, *release_check.ALONE):
        recipe = re.search(rf"(?m)^{check.split()[0]}:.*\n((?:\t.*\n)+)", text)[1]
        assert [option for option in re.findall(r"([A-Z]+)=", check) if f"$({option})" not in recipe] == [], check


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
