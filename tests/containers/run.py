"""`python -m tests.containers.run [PYTEST_ARGUMENT…]`: builds the image, and tests it in Docker and in pods (`make containers`)."""

import sys

from tests.containers import machine, programs


def main(arguments):
    if reason := machine.why_unusable():
        print(f"FAILED: no test in containers can run on this machine: it {reason}", file=sys.stderr)
        return 1
    programs.install()
    failure = machine.execute([sys.executable, "-m", "tests.containers.images"], is_sealed=False)
    return failure or machine.execute([sys.executable, "-m", "pytest", "-m", "long", "-rs", "tests/containers", *arguments], is_sealed=True)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
