"""The names of the package, as programs and type checkers see them."""

import re
import subprocess
import sys

import pytest

import chronik
from chronik._packages import CHECKOUT

PROGRAM = """import chronik
from chronik.testing import Cluster
chronik.sql(chronik.program()[0])
Cluster().fail("Produce", "NOT_ENOUGH_REPLICAS")
chronik.Producer
Cluster().fail("Prodcue", "NOT_ENOUGH_REPLICAS")
Cluster().fail("Produce", "NOT_ENOUGH")
Cluster().delay("fetch", 5)
Cluster().lose_answer("Commit")
"""


def test_a_star_imports_the_public_names_also_without_the_extra_for_sql():
    code = "import sys; sys.modules['duckdb'] = sys.modules['pyarrow'] = None; names = {}; exec('from chronik import *', names); print(*names)"
    done = subprocess.run([sys.executable, "-c", code], cwd=CHECKOUT, capture_output=True, text=True, check=False)
    of_topics = {"Topic", "Record", "Records", "running", "Running", "Retry", "Reject", "TopicError", "SendError", "InvalidValueError"}
    of_topics |= {"create_outbox", "lifespan", "around_call", "every"}
    of_sql = {"sql", "read_topic", "write_topic", "GapError", "SqlError", "SqlWarning", "WriteError"}
    assert set(done.stdout.split()) == {"__builtins__", "program", "Error", *of_sql, *of_topics}, done.stderr


def test_every_public_error_has_one_root():
    errors = [getattr(chronik, name) for name in chronik.__all__ if name.endswith("Error")]
    assert {chronik.TopicError, chronik.SqlError} <= set(errors)
    assert all(issubclass(error, chronik.Error) for error in errors)


@pytest.mark.slow
def test_mypy_finds_wrong_names():
    command = [sys.executable, "-m", "mypy", "--config-file=", "--follow-imports=silent", "--no-site-packages", "--cache-dir=/dev/null"]
    done = subprocess.run([*command, "-c", PROGRAM], cwd=CHECKOUT, capture_output=True, text=True, check=False)
    assert re.findall(r"<string>:(\d+): error", done.stdout) == ["5", "6", "7", "8", "9"], done.stdout + done.stderr
