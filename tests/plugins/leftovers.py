"""A pytest plugin that ends the Kafka clients which a test has left in a reference cycle, as `pytest.raises(…) as caught` makes one.

librdkafka's threads would go on after their nodes have stopped. They log each failed connection, also between tests, where nothing is captured.
"""

import gc

import pytest

from tests.plugins.tiers import file_of, has_nodes

YOUNG_GENERATIONS = 1


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item, nextitem):
    """The young generations have the objects of a test, and are cheap to collect. Those of a file's fixtures are older."""
    if not has_nodes(file_of(item.nodeid)):
        return (yield)
    gc.collect(YOUNG_GENERATIONS)  # while its nodes still run
    try:
        return (yield)
    finally:
        if nextitem is None or nextitem.path != item.path:
            gc.collect()
