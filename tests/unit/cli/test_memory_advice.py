"""`chronik memory-stats`, and the metric for swap."""

import pytest

from broker.io.machine import swapped_bytes
from cli.ctl.memory import report

MIB = 1 << 20
GROUPS = 'part="state machine of groups"'


def metrics(clients=1, times_short=0, groups=1, resident=120, machine=1024, swap=0):
    return {
        "chronik_memory_budget_bytes": {"": 256 * MIB},
        "chronik_memory_used_bytes": {'for="log"': 10 * MIB, 'for="clients"': clients * MIB},
        "chronik_memory_short_total": {"": times_short},
        "chronik_memory_part_bytes": {'part="log cache"': 32 * MIB, GROUPS: groups * MIB},
        "chronik_memory_part_limit_bytes": {'part="log cache"': 32 * MIB, GROUPS: 128 * MIB},
        "chronik_memory_resident_bytes": {"": resident * MIB},
        "chronik_memory_machine_bytes": {"": machine * MIB},
        "chronik_memory_swap_bytes": {"": swap * MIB},
    }


@pytest.mark.parametrize(
    ("state", "component", "words"),
    [
        ({"clients": 200}, "all together", "`clients` takes the most; look for clients that do not read"),
        ({"times_short": 3}, "all together", "(count: 3); raise queued.max.request.bytes"),
        ({"groups": 100}, "state machine of groups", "delete groups"),
        ({"machine": 300}, "whole process", "a full budget would not fit"),
        ({"resident": 900}, "whole process", "takes most of the memory"),
        ({"swap": 5}, "in swap", "turn swap off"),
    ],
)
def test_each_shortage_has_its_advice(state, component, words):
    answer = report(metrics(**state))
    (row,) = [row for row in answer.data if row["advice"]]
    assert row["component"] == component and words in row["advice"]
    assert list(answer.text)[-1] == f"Advice: {row['advice']}"


def test_a_full_cache_needs_no_advice_and_an_older_node_has_fewer_rows():
    older = {name: values for name, values in metrics().items() if not name.endswith(("resident_bytes", "machine_bytes", "swap_bytes"))}
    assert [list(report(one).text)[-1] for one in (metrics(), older)] == ["Advice: none; no limit is near"] * 2
    assert [row["component"] for row in report(metrics()).data[len(report(older).data) :]] == ["whole process", "in swap"]


def test_swap_is_read_from_the_status_of_the_process(tmp_path):
    assert swapped_bytes(tmp_path) == 0
    (tmp_path / "proc/self").mkdir(parents=True)
    (tmp_path / "proc/self/status").write_text("Name:\tpython\nVmPTE:\t     300 kB\nVmSwap:\t    2048 kB\nThreads:\t23\n")
    assert swapped_bytes(tmp_path) == 2 * MIB
