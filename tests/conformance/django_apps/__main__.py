"""`python -m tests.conformance.django_apps [NAME ...]`: Wagtail on `chronik.django`; pretalx, pretix and Airflow on Celery. Each has three nodes.

Downloads go to `~/.cache/chronik-applications`. Redis and Python 3.14 come from conda-forge if they are missing. Those on Celery
need PostgreSQL. The exit status is 0 if none has failed.
"""

import argparse
import sys
from functools import partial

from tests.conformance.applications.__main__ import outcome
from tests.conformance.django_apps import airflow, pretalx, pretix, wagtail
from tools.harness.postgres import find_programs

CHECKS = {
    "wagtail": partial(wagtail.check, outbox=False),
    "wagtail-outbox": partial(wagtail.check, outbox=True),
    "pretalx": pretalx.check,
    "pretix": pretix.check,
    "airflow": airflow.check,
}
NEED_POSTGRES = ("pretalx", "pretix", "airflow")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=", ".join(CHECKS))
    names = parser.parse_args().names or list(CHECKS)
    if unknown := set(names) - set(CHECKS):
        parser.error(f"there is no check {', '.join(unknown)}; choose from {', '.join(CHECKS)}")
    outcomes = []
    for name in names:
        lacks_postgres = name in NEED_POSTGRES and find_programs() is None
        outcomes.append(outcome(CHECKS[name], ["PostgreSQL"] if lacks_postgres else []))
        print(f"{outcomes[-1]} ({name})", flush=True)
    return 1 if "FAILED" in outcomes else 0


if __name__ == "__main__":
    sys.exit(main())
