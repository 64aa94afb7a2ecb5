"""Long work in steps."""

from broker.io.steps import TURN, await_steps, run_steps


def work(done, *costs):
    for cost in costs:
        done.append(cost)
        yield cost


def test_work_pauses_when_its_costs_fill_a_turn_and_ends_when_it_is_unwanted():
    done, later = [], []
    run_steps(work(done, 1, TURN - 1, 9 * TURN, 1), later.append, lambda: len(done) < 3)
    assert len(done) == 2
    later.pop()()
    assert len(done) == 3
    later.pop()()
    assert len(done) == 3 and not later


async def test_a_coroutine_pauses_only_after_full_turns():
    done = []

    async def pause():
        done.append("pause")

    assert await await_steps(work(done, TURN, 1, 1), pause) is None
    assert done == [TURN, "pause", 1, 1]
