"""The number of random examples or seeds that a test tries. `make test` sets TEST_EXAMPLES=few; everywhere else all run."""

import os

FEW = os.environ.get("TEST_EXAMPLES") == "few"


def examples(full: int) -> int:
    """`full`, or a tenth of it in a quick run."""
    return -(-full // 10) if FEW else full
