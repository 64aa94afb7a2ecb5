"""`cluster.storage.wal_dir` and `journal_dir`, and what `config check`, `doctor`, `verify-data`, workers and a restore make of them."""

from __future__ import annotations

import shutil
import sys

import pytest

from broker.backup.restore.nodes.leftovers import leftovers
from cli import completeness
from cli.config import ConfigError, load, node_config
from cli.config.handover import from_variables
from cli.ctl.doctor_disks import check_disks_of_stopped_node
from cli.disk_links import check_links
from cli.exits import StartError
from cli.start import prepare_directory
from tests.unit.wal.helpers import open_store
from wal.filesystem import RealFileSystem

pytestmark = [pytest.mark.area("backup"), pytest.mark.skipif(sys.platform == "win32", reason="links need a privilege there")]


def configured(data, **places):
    return node_config(load({"data_dir": str(data), **{f"cluster.storage.{name}_dir": str(path) for name, path in places.items()}}, {}, None))


def start(data, **places):
    prepare_directory(configured(data, **places))
    open_store(RealFileSystem(), directory=str(data)).close()


def test_the_keys_link_a_new_node_and_are_not_needed_afterwards(tmp_path):
    places = {"wal": tmp_path / "large", "journal": tmp_path / "fast"}
    (tmp_path / "fast" / "lost+found").mkdir(parents=True)
    check_links(configured(tmp_path / "data", **places))
    assert not (tmp_path / "data").exists()
    prepare_directory(configured(tmp_path / "data", **places))
    assert list(leftovers(configured(tmp_path / "data"))) == []
    start(tmp_path / "data", **places)
    start(tmp_path / "data")
    assert (tmp_path / "fast" / "journal_1").exists() and (tmp_path / "data" / "wal").resolve() == tmp_path / "large"


def test_a_node_with_data_follows_the_key_only_after_the_move(tmp_path):
    data = tmp_path / "data"
    start(data)
    with pytest.raises(StartError, match="move that folder there"):
        start(data, journal=tmp_path / "one")
    shutil.move(data / "journal", tmp_path / "one")
    start(data, journal=tmp_path / "one")
    with pytest.raises(StartError, match="none of this node's files"):
        start(data, journal=tmp_path / "two")
    assert (data / "journal").resolve() == tmp_path / "one"
    shutil.move(tmp_path / "one", tmp_path / "two")
    start(data, journal=tmp_path / "two")


def test_a_wrong_place_is_not_linked(tmp_path):
    start(tmp_path / "first", wal=tmp_path / "wal1")
    start(tmp_path / "second", wal=tmp_path / "wal2")
    for data, target, why in [("new", "unmounted/wal", "mount its disk"), ("new", "wal1", "is new"), ("second", "wal1", "another data directory")]:
        with pytest.raises(StartError, match=why):
            start(tmp_path / data, wal=tmp_path / target)
    assert not (tmp_path / "new" / "wal").is_symlink() and (tmp_path / "second" / "wal").resolve() == tmp_path / "wal2"


@pytest.mark.parametrize("places", [{"wal": "x", "journal": "x"}, {"wal": "x", "journal": "x/j"}, {"wal": "data"}, {"journal": "."}])
def test_each_needs_a_directory_of_its_own(tmp_path, places):
    with pytest.raises(ConfigError, match="a directory of its own"):
        configured(tmp_path / "data", **{name: tmp_path / path for name, path in places.items()})


def test_doctor_and_verify_data_look_behind_the_links(tmp_path):
    data = tmp_path / "data"
    start(data, wal=tmp_path / "large")
    assert [str(data / "wal") in one.text for one in check_disks_of_stopped_node(configured(data))] == [True]
    assert "only a link" in next(completeness._outside(data, data))
    assert list(completeness._outside(data, tmp_path)) == []
    shutil.rmtree(tmp_path / "large")
    assert ["does not exist" in one.text for one in check_disks_of_stopped_node(configured(data))] == [True]


@pytest.mark.skipif(sys.platform != "linux", reason="workers need Linux")
def test_each_worker_has_its_own_beside_that_of_the_first(tmp_path):
    from cli import workers

    plans = workers.plans(configured(tmp_path / "data", wal=tmp_path / "large"), 2)
    assert [from_variables(plan.environment).storage.given_wal_dir for plan in plans] == [str(tmp_path / "large"), str(tmp_path / "large-worker-1")]
    assert plans[1].other_dirs == [tmp_path / "large-worker-1"]
    (tmp_path / "large").symlink_to("/proc")
    with pytest.raises(StartError, match=r"set cluster\.storage\.wal_dir to it"):
        workers.check_volumes(configured(tmp_path / "data", wal=tmp_path / "large"), 2)
