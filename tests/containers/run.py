"""`python -m tests.containers.run [PYTEST_ARGUMENT…]`: builds the image, and tests it in Docker and in pods (`make containers`).

It first checks the alerts and the metrics with promtool.
"""

import os
import subprocess
import sys

from tests.containers import machine, programs

WITH_PROMTOOL = ("tests/unit/project/test_deploy.py", "tests/integration/commands/test_diagnostics.py::test_promtool_accepts_the_metrics")


def check_monitoring():
    """Returns the exit code of the tests that need promtool. Without it, they would be skipped, so it must start."""
    variables = os.environ | programs.variables()
    print(programs.run(["promtool", "--version"], env=variables), flush=True)
    return subprocess.call([sys.executable, "-m", "pytest", "-rs", *WITH_PROMTOOL], env=variables)


def main(arguments):
    if reason := machine.why_unusable():
        print(f"FAILED: no test in containers can run on this machine: it {reason}", file=sys.stderr)
        return 1
    programs.install()
    failure = check_monitoring() or machine.execute([sys.executable, "-m", "tests.containers.images"], is_sealed=False)
    return failure or machine.execute([sys.executable, "-m", "pytest", "-m", "long", "-rs", "tests/containers", *arguments], is_sealed=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
