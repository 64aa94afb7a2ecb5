import pytest

from tests.support.memory_source import MemorySource
from tests.unit.sql.loader import Loader
from tests.unit.sql.scene import Scene


@pytest.fixture
def source():
    return MemorySource()


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path)


@pytest.fixture
def load(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return Loader()
