"""How long a node limps. `tests/simulation/test_limping.py` tests the transfers."""

from broker.replicas.limping import RELAPSE_MS, WELL_MS, Probation


def test_relapses_double_the_probation_until_the_disk_has_been_well_for_long():
    probation, lengths = Probation(), []
    for well_ms in (0, 0, 0, 0, 0, RELAPSE_MS, 0):
        probation.begin()
        probation.begin()  # a second hand-over is no relapse
        lengths.append(probation.left_ms // 1000)
        probation.advance(probation.left_ms, slow=False)
        probation.advance(well_ms, slow=False)
    assert lengths == [30, 60, 120, 240, 480, 480, 30]


def test_only_frequent_slow_moments_keep_a_node_limping():
    for every, recovers in ((1, False), (4, False), (20, True)):
        probation = Probation()
        probation.begin()
        for check in range(4 * WELL_MS // 500):
            probation.advance(500, slow=check % every == 0)
        assert (probation.left_ms == 0) == recovers and probation.left_ms <= WELL_MS
