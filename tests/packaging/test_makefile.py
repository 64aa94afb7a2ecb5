"""The Makefile, as a newcomer uses it."""

import os
import re
import subprocess
from contextlib import suppress
from pathlib import Path
from threading import Event
from types import SimpleNamespace

import psutil
import pytest

from chronik._packages import CHECKOUT
from tests import release_check
from tests.support.conditions import WAIT_S


def test_help_lists_each_target_once_in_a_group():
    printed = subprocess.check_output(["make", "--no-print-directory"], cwd=CHECKOUT, text=True)
    groups = {title: [line.split()[0] for line in lines] for title, *lines in map(str.splitlines, printed.split("\n\n"))}
    targets = set(re.findall(r"^([a-z][a-z-]*):", (CHECKOUT / "Makefile").read_text(), re.MULTILINE))
    assert sorted(target for group in groups.values() for target in group) == sorted(targets)
    first = next(iter(groups.values()))
    assert len(first) == 10
    assert {"cluster", "check", "test", "test-all"} <= set(first)


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.setattr(release_check, "CLEAN_UP_S", 5)
    recipes = {
        "good": "test $(SIZE)$(SEED) = 7; echo 'SKIPPED [1] a.py: it is for Windows'",
        "bad": "false",
        "modest": "until grep 'nice 10' /proc/self/autogroup; do sleep 0.1; done",
        "absent": "@echo SKIPPED: needs java",
        "hanging": "sleep 300 & echo $$! > new; mv new pid; wait",
    }
    (tmp_path / "Makefile").write_text("".join(f"{target}:\n\t{recipe}\n" for target, recipe in recipes.items()))
    return tmp_path


def test_the_release_check_goes_on_after_a_failure_and_names_what_failed_or_was_skipped(folder, capsys):
    assert release_check.run_all(["bad"], ["absent"], ["good SIZE=7"], Event(), folder) == 1
    summary, *skips, partial, failed = capsys.readouterr().out.splitlines()[-5:]
    assert summary.startswith("1 of 3 checks passed")
    assert skips == ["make absent: SKIPPED: needs java", "make good SIZE=7: SKIPPED [1] a.py: it is for Windows"]
    assert partial.startswith("PARTIAL") and partial.endswith("make absent")
    assert failed.startswith("FAILED") and failed.endswith("make bad")


@pytest.mark.parametrize(("check", "code"), [("good SIZE=7", 0), ("bad", 1), ("absent", 1)])
def test_the_release_check_exits_with_0_only_if_all_ran_whatever_its_caller_has_set(folder, monkeypatch, check, code):
    monkeypatch.setenv("SEED", "1")
    monkeypatch.setenv("MAKEFLAGS", "i")
    assert release_check.run_all([], [check], [], Event(), folder) == code


def test_the_two_parts_of_the_release_check_have_each_check_once():
    def checks(*words):
        return [check for lane in release_check.select(words) for check in lane]

    assert checks("part-1") + checks("part-2") == checks()
    assert "test-all" in checks("part-2")
    assert checks("mutants", "windows") == ["mutants", "test-windows"]
    with pytest.raises(SystemExit, match="no check is named part-3"):
        checks("part-1", "part-3")


@pytest.mark.skipif(not Path("/proc/self/autogroup").exists() or os.geteuid() != 0, reason="needs root, and a kernel that groups sessions")
def test_a_computing_check_gives_way_to_the_sessions_of_nodes(folder, monkeypatch):
    monkeypatch.setattr(release_check, "CHECK_S_MAX", WAIT_S)
    own = Path("/proc/self/autogroup").read_text()
    assert release_check.run_all(["modest"], [], [], Event(), folder) == 0
    assert Path("/proc/self/autogroup").read_text() == own


def test_a_check_that_hangs_is_ended_and_the_others_still_run(folder, monkeypatch, capsys):
    monkeypatch.setattr(release_check, "CHECK_S_MAX", 0)
    assert release_check.run_all([], ["hanging"], ["bad"], Event(), folder) == 1
    assert "STOPPED" in capsys.readouterr().out
    assert (folder / "build/release-check/bad.log").exists()


def test_a_release_check_that_is_stopped_leaves_no_process_and_starts_no_further_check(folder):
    once_it_hangs = SimpleNamespace(is_set=(folder / "pid").exists)
    assert release_check.run_all([], ["hanging"], ["bad"], once_it_hangs, folder) == 1
    assert not (folder / "build/release-check/bad.log").exists()
    with suppress(psutil.NoSuchProcess):
        assert psutil.Process(int((folder / "pid").read_text())).status() == psutil.STATUS_ZOMBIE


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("installer", ["uv", "pip"])
def test_the_cluster_is_installed_with_uv_or_else_with_pip(tmp_path, installer):
    subprocess.run(["git", "checkout-index", "--all", f"--prefix={tmp_path}/"], cwd=CHECKOUT, check=True)
    failing_uv = ["WITH_UV=false"] if installer == "pip" else []
    subprocess.run(["make", ".venv/.installed-cluster", *failing_uv], cwd=tmp_path, check=True)
    (record,) = tmp_path.glob(".venv/lib/*/site-packages/chronik-*.dist-info/INSTALLER")
    assert record.read_text().strip() == installer
    for command in ("chronik", "pip"):  # the README goes on with pip
        subprocess.run([tmp_path / ".venv/bin" / command, "--version"], check=True)
