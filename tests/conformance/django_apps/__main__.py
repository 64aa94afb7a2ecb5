"""`python -m tests.conformance.django_apps [NAME ...]`: Wagtail on `chronik.django`, and pretalx on Celery, each with three nodes and kill -9.

Downloads go to `~/.cache/chronik-applications`. Before Python 3.13, that version comes from conda-forge. The exit status is 0 if all have passed.
"""

import argparse
import sys
from functools import partial

from tests.conformance.applications.__main__ import outcome
from tests.conformance.django_apps import pretalx, wagtail

CHECKS = {"wagtail": partial(wagtail.check, outbox=False), "wagtail-outbox": partial(wagtail.check, outbox=True), "pretalx": pretalx.check}


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(CHECKS))
    names = parser.parse_args().names or list(CHECKS)
    if unknown := set(names) - set(CHECKS):
        parser.error(f"there is no check {', '.join(unknown)}; choose from {', '.join(CHECKS)}")
    outcomes = []
    for name in names:
        outcomes.append(outcome(CHECKS[name], []))
        print(f"{outcomes[-1]} ({name})", flush=True)
    return 1 if "FAILED" in outcomes else 0


if __name__ == "__main__":
    sys.exit(main())
