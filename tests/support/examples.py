"""The number of random examples or seeds that a test tries. `make test` and `make release-check` set TEST_EXAMPLES=few; elsewhere all run."""

import os
from collections.abc import Sequence
from typing import TypeVar

FEW = os.environ.get("TEST_EXAMPLES") == "few"
Case = TypeVar("Case")


def examples(full: int) -> int:
    """`full`, or a tenth of it in a quick run."""
    return -(-full // 10) if FEW else full


def some(cases: Sequence[Case]) -> Sequence[Case]:
    """All `cases`, or every seventh in a quick run. For sweeps over versions, positions or moments."""
    return cases[::7] if FEW else cases
