"""A plan that has travelled as text names the same jobs, or is refused."""

from random import Random

import pytest

from chronik._jobs.client.plans import Plan
from chronik._jobs.client.requests import Targets
from chronik._jobs.client.unfinished import joined
from tests.support.examples import examples


def scattered(draw, count):
    first = draw.choice([0, 1 << 50])
    offsets = joined(range(offset, offset + 1) for offset in range(first, first + count) if draw.random() < 0.5)
    return Targets("orders", draw.randbytes(16), draw.randrange(100), offsets)


def test_a_plan_arrives_whole_or_not_at_all():
    draw = Random(1)
    for _ in range(examples(500)):
        plan = Plan("billing", "cancel", [scattered(draw, 30) for _ in range(draw.randrange(4))])
        text = plan.packed()
        assert Plan.unpack(text, "billing", "cancel") == plan
        with pytest.raises(ValueError, match="damaged"):
            Plan.unpack(text[: draw.randrange(len(text) - 4)], "billing", "cancel")


def test_scattered_jobs_take_less_than_a_byte_each():
    plan = Plan("billing", "cancel", [scattered(Random(1), 50_000)])
    assert len(plan.packed()) < plan.size
