import pytest

from tests.memory_source import MemorySource


@pytest.fixture
def source():
    return MemorySource()
