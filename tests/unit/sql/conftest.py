import pytest

from tests.memory_source import MemorySource
from tests.unit.sql.scene import Scene


@pytest.fixture
def source():
    return MemorySource()


@pytest.fixture
def scene(tmp_path):
    return Scene(tmp_path)
